"""`python -m fuzz.core`: the store's compiled parser, packed rows and script libraries under AddressSanitizer.

The modules that handle bytes are compiled with the sanitizer in a copy of the package. There they get damaged requests
and rows, and any arguments. A find is an access outside an object, a result other than that of plain Python, or a
request that is read otherwise when it arrives byte by byte. Exit status: 0 nothing was found, 1 something was, 2 it
cannot run.
"""

import argparse
import contextlib
import os
import random
import runpy
import shutil
import struct
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from causalcast.datatypes.core.timeline import context_of
from causalcast.store import compiled, primitives
from causalcast.store.data.forms import counters, packed
from causalcast.store.data.forms.key import Key
from causalcast.store.data.rows import compact_timestamp
from causalcast.store.resp import RequestParser, encode
from fuzz.script_libraries import libraries

ROOT: Final = Path(__file__).resolve().parents[2]
OUT: Final = ROOT / "build" / "fuzz" / "core"
SANITIZED: Final = ("primitives", "numbers", "resp", "rows", "packed", "counters", "shortcuts")
PLAIN: Final = runpy.run_path(str(compiled.SOURCES / "primitives.py"))
_PIECES: Final = (b"\r\n", b"\r", b"\n", b"*", b"$", b"-", b"0", b"1", b"9" * 7, b"9" * 19, b"\0", b"\xff", b'"', b" ")
_OF_DAMAGE: Final = (IndexError, KeyError, OverflowError, TypeError, ValueError, struct.error)


def _text(rng: random.Random) -> bytes:
    return b"".join(rng.choices((*_PIECES, rng.randbytes(rng.randrange(12))), k=rng.randrange(4)))


def _damaged(rng: random.Random, data: bytes) -> bytes:
    for _ in range(rng.randrange(4)):
        at = rng.randrange(len(data) + 1)
        piece = rng.choice((_text(rng), rng.randbytes(1)))
        data = data[:at] + piece + data[at + rng.choice((0, 1, len(piece), len(data))) :]
    return data


def requests(rng: random.Random) -> None:
    """Parse damaged requests at once, and byte by byte, which never takes the short way."""
    whole = [[_text(rng) for _ in range(rng.randint(1, 4))] for _ in range(rng.randint(1, 4))]
    data, found = _damaged(rng, b"".join(map(encode, whole))), []
    for size in (len(data) + 1, rng.randint(2, 20), 1):
        parser, parsed = RequestParser(), []
        for at in range(0, len(data), size):
            parsed += [] if parser.error else parser.feed(data[at : at + size])
        found.append((parsed, str(parser.error)))
    assert found[0] == found[1] == found[2], data


def rows(rng: random.Random) -> None:
    """Hold a row to a dict while it is written, then damage it and do all with it."""
    packer, kind, model = packed.Packer(), rng.choice("huzl"), dict[bytes, Any]()
    timestamps = [bytes(17) + bytes([epoch]) + b"site" for epoch in range(9)]
    row = packer.empty(kind, timestamps[0], 5, rng.choice((b"", timestamps[0])))
    for timestamp in sorted(rng.choices(timestamps, k=8)):
        assert row is not None
        changes = {_text(rng): rng.choice((None, rng.random() if kind == "z" else _text(rng))) for _ in range(2)}
        row = packer.assigned(row, changes, timestamp, timestamp[17] - 3)
        model = {field: value for field, value in (model | changes).items() if value is not None}
    assert row is not None
    assert list(packed.items(row).items()) == (sorted(model.items()) if kind == "l" else list(model.items())), row
    broken, field = _damaged(rng, row), rng.choice([*model, b""])
    uses: list[Callable[[bytes], object]] = [
        *(packed.head, packed.lease, packed.deadline, packed.view),
        lambda row: packed.get(row, field),
        lambda row: packed.element(row, rng.randrange(8)),
        lambda row: packed.expand(row, Key("A")),
        lambda row: packer.assigned(row, {field: rng.choice((None, b"", 1.0))}, timestamps[-1], 9),
        lambda row: packer.expiring(row, 7, timestamps[-1]),
    ]
    for use in uses:
        with contextlib.suppress(*_OF_DAMAGE):
            use(broken)


def counts(rng: random.Random) -> None:
    """Hold a counter to a number while sites add to it, then damage it and do all with it."""
    row, total, adder = None, 0, counters.Adder(Counter())
    contexts = [context_of(rng.choice("ab"), n + 1, n, n // 2, {"a": rng.randrange(9)}) for n in range(8)]
    for context in contexts:
        total += (amount := rng.randint(-(10**17), 10**17))
        row = adder.added(row, amount, b"", context)
        assert row is not None
    assert row is not None
    assert counters.digits(row) == b"%d" % total, row
    broken, last = _damaged(rng, row), contexts[-1]
    uses: list[Callable[[bytes], object]] = [
        *(counters.is_counter, counters.digits, counters.value_of, counters.heads, counters.with_one_head),
        lambda row: counters.settled(row, 9),
        lambda row: counters.expand(row, Key("A")),
        lambda row: adder.added(row, rng.getrandbits(63), b"", last),
    ]
    for use in uses:
        with contextlib.suppress(*_OF_DAMAGE):
            use(broken)


def operations(rng: random.Random) -> None:
    """Give each primitive and its plain twin the same arguments."""
    data, other = _text(rng), _text(rng)
    start, stop = rng.randrange(len(data) + 3), rng.choice((rng.randrange(len(data) + 3), 2**62))
    value, size = rng.choice((1, -1)) * rng.choice((rng.getrandbits(rng.randrange(70)), 2**63)), rng.randint(1, 8)
    for name, *arguments in (
        *(("compare", data, start, stop, other), ("number", data, start, start + size)),
        *(("score", data, start), ("pack_score", value / 7), ("prefixed", "A", data), ("short_integer", data)),
        *(("short_integer", b"%d" % value), ("add_bytes", data), ("add_bulk", data), ("add_line", 58, value)),
        *(("span", data, start, stop), ("counted", data * 20), ("Buffer.number", value, size)),
        *(("with_digits", data, value), ("big_endian", value, size), ("murmur", data, size)),
        ("bitwise", size % 3, data, other),
        *(("total_length", [data, other]), ("varying_columns", [data, data[::-1], rng.choice((data, other))])),
        ("table_rows", data, rng.choice((size, len(other))), {start - 1: other}),
        ("increased", b"x%d" % (value % 10**17 * rng.choice((1, -1))), 1, 2**62, value >> 8),
    ):
        found = [_outcome(module, str(name), arguments) for module in (vars(primitives), PLAIN)]
        assert found[0] == found[1], (name, arguments, found)
    # Compiled slices go through the macro of `primitives.pxd`. This one may begin or end outside, or be reversed.
    row = bytes((rng.randrange(len(data) + 14), rng.randrange(2))) + data
    assert compact_timestamp(row) == row[10 if row[1] else 2 : row[0]], row


def _outcome(module: dict[str, Any], name: str, arguments: list[Any]) -> str:
    output, buffer = bytearray(b"before"), module["Buffer"]()
    try:
        if name.startswith("add_"):
            module[name](output, *arguments)
            return repr(output)
        if name in module:
            found = module[name](*arguments)
            return repr(int(found) if name == "compare" else found)
        getattr(buffer, name.removeprefix("Buffer."))(*arguments)
        return repr(buffer.take())
    except _OF_DAMAGE as error:
        return type(error).__name__


def run(seed: int) -> None:
    """Try one input of each kind. Raises `AssertionError` for a find."""
    for target in (requests, rows, counts, operations, libraries):
        target(random.Random(seed))


def _sanitized_copy() -> dict[str, str]:
    """Build the copy, and return the environment in which it runs."""
    for folder in ("src", "tools/scripts"):
        ignore = shutil.ignore_patterns("__pycache__", compiled.FOLDER, "results")
        shutil.rmtree(OUT / folder, ignore_errors=True)
        shutil.copytree(ROOT / folder, OUT / folder, ignore=ignore)
    for types in (OUT / "src").rglob("*.pxd"):
        if types.stem not in SANITIZED:
            types.unlink()
    environment = os.environ | {"CFLAGS": "-fsanitize=address -g", compiled.PURE_VARIABLE: ""}
    subprocess.run([sys.executable, OUT / "tools" / "scripts" / "compile_store.py"], env=environment, check=True)
    asking = [os.environ.get("CC", "cc"), "-print-file-name=libasan.so"]
    library = subprocess.run(asking, capture_output=True, text=True, check=True).stdout.strip()
    # Python's own allocator would hide the ends of small objects.
    sanitizing = {"LD_PRELOAD": library, "PYTHONMALLOC": "malloc", "ASAN_OPTIONS": "detect_leaks=0"}
    return environment | sanitizing | {"PYTHONPATH": str(OUT / "src")}


def main() -> int:
    """Fuzz in a child process that has the sanitizer."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=random.randrange(2**40), help="of the first input")
    parser.add_argument("--child", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.child:
        try:
            environment = _sanitized_copy()
        except (OSError, subprocess.CalledProcessError) as error:
            print(f"fuzz.core needs gcc with AddressSanitizer: {error}", file=sys.stderr)
            return 2
        child = [sys.executable, "-m", "fuzz.core", "--child", f"--seed={options.seed}", *sys.argv[1:]]
        return subprocess.run(child, env=environment, check=False).returncode
    if not primitives.COMPILED:
        return 2
    print(f"core: from --seed {options.seed}", flush=True)
    count, end = 0, time.monotonic() + options.seconds
    while time.monotonic() < end:
        run(options.seed + count)
        count += 1
    print(f"core: {count:,} inputs of each kind, nothing found")
    return 0


if __name__ == "__main__":
    sys.exit(main())
