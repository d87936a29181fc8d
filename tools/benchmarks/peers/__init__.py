"""The programs that `bench_peers` measures: `member.py`, and the driver in `memberlist`.

Both have the arguments `FIRST LAST SENDERS ADDRESS ...`. A process runs the members `FIRST` to `LAST`, and the
first `SENDERS` members of the group send in turn. It answers each line of its input with one line:

| Input | What it does | Answer |
|---|---|---|
| none | starts its members | `started` |
| any | waits for connections and subscriptions | `ready` |
| `NUMBER BURST ROUNDS PAUSE START EXPECTED` | sends its share, and waits for `EXPECTED` deliveries | `done` |
| any | forgets its deliveries | `MEMBER NUMBER LATENCY` for each of them |

The last two steps repeat. Messages are numbered from `NUMBER`, and a burst begins every `PAUSE` from `START` on. Times
are nanoseconds of the time of day. A payload has 100 bytes, and begins with the time of sending and the number.
"""

import random
from typing import Final

ONE_READER: Final = ", one reader"
"""After the name of a system, this tells `member.py` to use buses, and to send each message to `reader_of` alone."""


def reader_of(number: int, members: int) -> int:
    """Return the place of the only reader of a message, when all members send in turn. It is never the sender."""
    return (number + random.Random(number).randrange(1, members)) % members
