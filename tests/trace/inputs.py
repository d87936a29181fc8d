"""Small inputs for the importers, and the ways in which people save them."""

from __future__ import annotations

import bz2
import gzip
import json
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pyarrow as pa
from hypothesis import strategies as st

from causalcast.trace import TraceEvent
from causalcast.trace.importers import (
    ClockedEvent,
    Rejected,
)

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path
if TYPE_CHECKING:
    from collections.abc import Iterable


def clocked(found: Iterable[Any]) -> list[ClockedEvent]:
    return [item for item in found if isinstance(item, ClockedEvent)]


def rows(found: Iterable[Any]) -> list[TraceEvent]:
    return [item for item in found if isinstance(item, TraceEvent)]


def rejections(found: Iterable[Any]) -> list[tuple[int, str]]:
    return [(item.line, item.reason) for item in found if isinstance(item, Rejected)]


def write(path: Path, text: str | bytes) -> Path:
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return path


def span(service: str, name: str, start: int, **more: Any) -> dict[str, Any]:
    one = {"traceId": "AB" * 16, "spanId": name, "startTimeUnixNano": str(start), "endTimeUnixNano": str(start + 5)}
    attributes = [{"key": "service.name", "value": {"stringValue": service}}]
    return {"resource": {"attributes": attributes}, "scopeSpans": [{"spans": [one | {"name": "work"} | more]}]}


def document(*spans: dict[str, Any]) -> str:
    return json.dumps({"resourceSpans": list(spans)})


PARENT, CHILD = span("web", "01", 100), span("store", "02", 7, parentSpanId="01")
LINKED = span("mail", "03", 1, links=[{"traceId": "ab" * 16, "spanId": "02"}])
AB = "ab" * 16


SAVED: dict[str, Callable[[str], bytes]] = {
    "mark": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "half crlf": lambda text: text.replace("\n", "\r\n", text.count("\n") // 2).encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "utf-16 big-endian": lambda text: f"\ufeff{text}".encode("utf-16-be"),
    "no last line end": lambda text: text.rstrip("\n").encode(),
    "gzip": lambda text: gzip.compress(text.encode()),
    "bzip2": lambda text: bz2.compress(text.encode("utf-16")),
    "zstd": lambda text: pa.compress(text.encode(), "zstd", asbytes=True),
}


@st.composite
def mutations(draw: st.DrawFn, seed: bytes) -> bytes:
    text = bytearray(seed)
    for _ in range(draw(st.integers(1, 6))):
        at = draw(st.integers(0, len(text)))
        cut = draw(st.integers(0, 20))
        text[at : at + cut] = draw(
            st.binary(max_size=8) | st.sampled_from([b'"', b"{", b"}", b"\n", b"-1", b"\\ud800"])
        )
    return bytes(text)
