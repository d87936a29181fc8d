"""Whatever is fed to an importer: events, named rejections, or one named error."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.trace import TraceEvent
from causalcast.trace.importers import (
    ClockedEvent,
    ImportUnusable,
    Item,
    Rejected,
    jaeger,
    opentelemetry,
    schema1,
    shiviz,
    tla,
    zipkin,
)
from tests.effort import examples
from tests.trace.inputs import CHILD, LINKED, PARENT, document, mutations
from tests.trace.public_logs import EXCERPTS
from tests.trace.spans import CALLS, FORMS

SEEDS: dict[Callable[[Path], Iterator[Item]], bytes] = {
    shiviz: (EXCERPTS / "shiviz_chord.log").read_bytes()[:600],
    tla: (EXCERPTS / "ewd998_EWD998ChanTrace.ndjson").read_bytes()[:600],
    opentelemetry: document(PARENT, CHILD, LINKED).encode(),
    jaeger: FORMS["follows from"][1](CALLS[:3]).encode(),
    zipkin: FORMS["shared"][1](CALLS[:3]).encode(),
    schema1: b'{"process":"a","seq":1,"event":"broadcast","origin":"a","counter":1,"context":[["b",2]]}\n' * 3,
}

PARTS = [b'"', b"{", b"}", b"\n", b"-1", b"\\ud800"]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("importer", SEEDS, ids=lambda importer: importer.__name__)
def test_any_bytes_are_events_rejections_or_a_named_error(importer: Callable[[Path], Iterator[Item]]) -> None:
    @settings(max_examples=examples(gate=40, full=120), deadline=None)
    @given(st.binary(max_size=200) | mutations(SEEDS[importer]))
    def check(text: bytes) -> None:
        with TemporaryDirectory() as folder:
            path = Path(folder) / "log"
            path.write_bytes(text)
            found: list[Item] = []
            with contextlib.suppress(ImportUnusable):
                found.extend(importer(path))
        for item in found:
            assert isinstance(item, TraceEvent | ClockedEvent | Rejected)
            msgspec.json.encode(item)
            if isinstance(item, Rejected):
                assert item.file == str(path)
                assert item.line >= 1

    check()
