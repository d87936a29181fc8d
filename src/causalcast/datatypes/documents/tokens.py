"""Tokens stay short by leaving out what one batch implies.

A token counts the batches of every identity that has written since the last stable epoch, and there is no end to those
while a member is away. But delivery is causal: a member that has a batch has all that the batch has seen. So a long
token names an *anchor* first, a batch of the member that gives the token, and then only the counts beyond the anchor's
past. It is an ordinary token. A clone finds the anchor's past in its log.

A group that starts again without its journals is a new group, and refuses the old group's tokens. If it was
bootstrapped with `peers=`, a replica can tell that only after it has received a new batch from one of the token's
writers, and waits until then.
"""

from typing import Final

from msgspec.structs import replace

from causalcast.datatypes.core.timeline import Token
from causalcast.datatypes.documents.storage import DocumentStorage
from causalcast.model import Tag

TOKEN_CHARACTERS: Final = 2048
"""A longer token is shortened. A browser keeps 4,096 bytes of a cookie."""


def shortened(token: Token, anchor: Tag) -> Token:
    """Return `token` without the counts that `anchor` implies. The token must include the anchor."""
    origins = [anchor.origin]
    origins += [each for each, count in token.counts.items() if each != anchor.origin and not anchor.saw((each, count))]
    began = dict(zip(token.counts, token.began, strict=True))
    # The anchor's origin has sent only empty batches since, which imply nothing that the other counts do not.
    counts = {origin: token.counts.get(origin, 0) for origin in origins} | {anchor.origin: anchor.counter}
    return replace(token, counts=counts, began=tuple(began.get(origin, 0) for origin in origins))


def expanded(token: Token, storage: DocumentStorage) -> Token:
    """Return `token` with all counts that its first one implies, as far as the log of `storage` tells. O(log)."""
    counts = dict(token.counts)
    for origin, count in storage.past_of(*next(iter(counts.items()), ("", 0))).items():
        counts[origin] = max(count, counts.get(origin, 0))
    return replace(token, counts=counts)
