"""`python -m fuzz`: coverage-guided fuzzing of a member's decoder, handshake and processes, by Atheris (libFuzzer).

Inputs begin as what three members say to each other, and are changed for as long as that reaches new code. An input is
a find if it makes anything but a `LinkError` end its connection, makes tables grow by more than its bytes, takes memory
beyond `--rss-mb`, or leaves a member that does not serve its application any more. Exit status: 0 nothing was found, 1
something was, and lies under `--out`; 2 it cannot run.

The target `follower` changes what a follower says to a replica, and `mqtt` what a client says to a broker. The target
`rdb` changes files of Redis and Valkey. There a find is any error but `RdbError`, or a value that is not read back as
it is written.
"""

import argparse
import contextlib
import importlib
import io
import itertools
import logging
import multiprocessing
import os
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from fuzz import FOLLOWER, MQTT, RDB, TARGETS

OUT = Path("build/fuzz")
SOURCE = Path(__file__).parents[2] / "src" / "causalcast"
NOT_REACHED = ("protocols/locamu", "protocols/tree", "runtime/api", "store/server", "testing", "trace", "virtual")
"""Packages that the targets import, and that read no input. Instrumenting them would take seconds."""


def _instrumented() -> Any:
    """Atheris, after causalcast was imported with its instrumentation; that takes seconds the first time."""
    try:
        import atheris  # noqa: PLC0415 - replays, and whoever asks for help, need none
    except ImportError:
        sys.exit("fuzz: Atheris is not installed: pip install 'atheris>=3.1' (Linux on x86-64, Python 3.14)")
    files = [file.relative_to(SOURCE.parent) for each in NOT_REACHED for file in (SOURCE / each).rglob("*.py")]
    unused = [".".join(file.with_suffix("").parts) for file in files]
    with (
        atheris.instrument_imports(include=["causalcast"], exclude=unused, enable_loader_override=False),
        contextlib.redirect_stderr(io.StringIO()),
    ):
        importlib.import_module("fuzz.member")
        importlib.import_module("fuzz.followers")
        importlib.import_module("fuzz.mqtt")
        importlib.import_module("fuzz.rdb")
    return atheris


def _target(name: str) -> tuple[Callable[[bytes], object], Sequence[bytes]]:
    """The function that takes an input, and the first inputs."""
    from fuzz import followers, member, mqtt, rdb  # noqa: PLC0415 - must be instrumented first

    if name == FOLLOWER:
        return followers.Target().run, followers.seeds()
    if name == MQTT:
        return mqtt.run, mqtt.seeds()
    if name == RDB:
        return rdb.run, rdb.seeds()
    hello, found = member.seeds(name)
    return member.Target(name, hello).run, found


def fuzz(target: str, options: argparse.Namespace) -> None:
    """Fuzz one target; ends the process."""
    atheris = _instrumented()
    logging.disable()
    folder: Path = options.out / target
    corpus = folder / "corpus"
    corpus.mkdir(parents=True, exist_ok=True)
    run, found = _target(target)
    for number, seed in enumerate(found):
        (corpus / f"seed-{number:03}").write_bytes(seed)
    bounds = [f"-max_total_time={options.seconds}"] if options.runs is None else [f"-runs={options.runs}"]
    arguments = [
        sys.argv[0], *bounds, f"-seed={options.seed}", "-max_len=4096", "-timeout=20",
        f"-rss_limit_mb={options.rss_mb}", f"-artifact_prefix={folder}/", "-print_final_stats=1", str(corpus),
    ]  # fmt: skip
    atheris.Setup(arguments, run)
    atheris.Fuzz()


def replay(target: str, path: Path) -> None:
    """Run one input that was found."""
    _target(target)[0](path.read_bytes())
    print(f"fuzz: {target} bears {path}")


def _each(targets: Sequence[str], options: argparse.Namespace) -> int:
    """Each target in a process of its own, since libFuzzer ends the one that it runs in."""
    _instrumented()
    worst = 0
    for target in targets:
        with tempfile.TemporaryFile("w+", errors="replace") as log:
            child = multiprocessing.get_context("fork").Process(target=_logged, args=(target, options, log.fileno()))
            child.start()
            child.join()
            log.seek(0)
            lines = log.read().splitlines()
        if child.exitcode:
            print("\n".join(lines[-40:]))
            print(f"{target}: FOUND something; the input is in {options.out / target}")
            worst = 1
        else:
            reached = [line for line in lines if "cov:" in line]
            runs = next((line.split()[-1] for line in lines if "number_of_executed_units" in line), "?")
            print(f"{target}: nothing found in {int(runs):,} runs; {_coverage(reached[-1] if reached else '')}")
    return worst


def _logged(target: str, options: argparse.Namespace, log: int) -> None:
    os.dup2(log, 1)
    os.dup2(log, 2)
    fuzz(target, options)


def _coverage(line: str) -> str:
    words = line.split()
    figures = {name.rstrip(":"): value for name, value in itertools.pairwise(words) if name.endswith(":")}
    return f"{figures.get('cov', '?')} branches reached by {figures.get('corp', '?').partition('/')[0]} inputs"


def main() -> None:
    """Parse the command line, and fuzz."""
    parser = argparse.ArgumentParser(prog="fuzz", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "target",
        nargs="?",
        choices=[*TARGETS, FOLLOWER, MQTT, RDB],
        help="one of them; all, one after another, if left out",
    )
    parser.add_argument("--seconds", type=int, default=60, help="for each target")
    parser.add_argument("--runs", type=int, help="inputs for each target, in place of seconds")
    parser.add_argument("--seed", type=int, default=1, help="of the fuzzer's own draws")
    parser.add_argument("--rss-mb", type=int, default=1024, help="memory that the process may have")
    parser.add_argument("--out", type=Path, default=OUT, help="where inputs are kept")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="run this input of the target again")
    options = parser.parse_args()
    if options.replay is not None:
        if options.target is None:
            parser.error("--replay needs the target")
        replay(options.target, options.replay)
    elif options.target is not None:
        fuzz(options.target, options)
    else:
        sys.exit(_each([*TARGETS, FOLLOWER, MQTT, RDB], options))


if __name__ == "__main__":
    main()
