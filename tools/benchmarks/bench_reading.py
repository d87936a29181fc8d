"""CPU seconds of a local audit of one trace in each format, with names as text and as integers."""

from __future__ import annotations

import argparse
import tempfile
import time
from pathlib import Path

import numpy as np
import pandas as pd

from causalcast.audit.pipeline import run_audit

PROCESSES = 30


def table(rows: int, *, integers: bool) -> pd.DataFrame:
    """Return a trace in which the processes broadcast in turn and all deliver in that order."""
    message, process = np.divmod(np.arange(rows - rows % PROCESSES), PROCESSES)
    counter, origin = np.divmod(message, PROCESSES)
    names = np.array(
        [number if integers else f"p{number}" for number in range(PROCESSES)], None if integers else object
    )
    event = np.array(["deliver", "broadcast"], dtype=object)[(process == origin).astype(int)]
    columns = {"process": names[process], "seq": message + 1, "event": event, "origin": names[origin]}
    return pd.DataFrame(columns | {"counter": counter + 1})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=300_000)
    rows = parser.parse_args().rows
    run_audit(table(1000, integers=True), engine="local")  # so that no measurement pays for imports
    for integers in (False, True):
        frame = table(rows, integers=integers)
        with tempfile.TemporaryDirectory() as folder:
            frame.to_parquet(Path(folder, "t.parquet"))
            frame.to_json(Path(folder, "t.jsonl"), orient="records", lines=True)
            frame.to_csv(Path(folder, "t.csv"), index=False)
            for path in sorted(Path(folder).iterdir()):
                began = time.process_time()
                result = run_audit(path, engine="local")
                spent, names = time.process_time() - began, "integers" if integers else "text"
                print(
                    f"{path.suffix:9}{names:9}{result.events:,} rows  {result.verdict}  {spent:.2f} CPU s", flush=True
                )


if __name__ == "__main__":
    main()
