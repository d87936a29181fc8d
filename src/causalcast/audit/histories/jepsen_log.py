"""The operations in what Jepsen prints: `jepsen.log`, its console output, and `history.txt`.

An operation is a line of process, type, function and value, apart by tabs or spaces. Its logger's name may stand before
it, and an error behind it. All other lines are passed over.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, Final

from causalcast.audit.histories.edn import read_edn
from causalcast.audit.histories.forms import MAX_FORM_BYTES, BrokenOperation
from causalcast.support.decoding import escaped
from causalcast.trace.importers.items import Rejected, lines_of

OPERATION: Final = re.compile(
    rb"(?m)(?:^[ \t]*+(?:\d++[ \t]++(?=\d|:nemesis))?|jepsen\.(?:util|print)[: \t-]++)"
    rb"(?P<process>:nemesis|\w[\w.-]*+)[ \t]++:(?P<type>invoke|ok|fail|info)(?![^\s])[ \t]*+(?P<f>\S*+)(?P<rest>.*)"
)
_COLOUR: Final = re.compile(rb"\x1b\[[\d;]*m")
_RECOVERY: Final = b"Waiting for recovery"
"""What Maelstrom logs before it waits, and then reads every node for the last time."""


def logged_operations(path: Path, file: IO[bytes]) -> Iterator[tuple[int, dict[str, Any]] | BrokenOperation]:
    """Yield the line and the fields of each operation, as a history in EDN has them."""
    final = False
    for line in lines_of(path, file, MAX_FORM_BYTES):
        if isinstance(line, Rejected):
            yield BrokenOperation(line.line, line.reason)
            continue
        number = line[0]
        text = _COLOUR.sub(b"", line[1])
        if (found := OPERATION.search(text)) is None:
            final |= _RECOVERY in text
            continue
        fields: dict[str, Any] = {name: escaped(value) for name, value in found.groupdict().items()}
        try:
            fields["value"] = read_edn(fields["rest"], first=True)
        except ValueError as error:
            # The nemesis prints objects of Java, and what did not succeed has its value in its invocation.
            if fields["type"] in ("invoke", "ok") and "nemesis" not in fields["process"]:
                yield BrokenOperation(number, str(error))
                continue
        yield number, fields | {"final?": final}
