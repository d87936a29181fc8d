"""Keep the record by which a test tells whether the bundled results are still those of today's code.

    python tools/scripts/kept_results.py [NAME ...]
    python tools/scripts/kept_results.py --older NAME "what has changed"

For each result whose record is out of date, the cheapest cells of each stack are run again. If their figures repeat,
the record is renewed. If not, make the result again, or mark it with `--older`. Exit status 1 if one does not repeat.
"""

import argparse
import json
import sys
from pathlib import Path

import msgspec

sys.path.insert(0, str(Path(__file__).parents[2]))

from causalcast.lab.experiment import Experiment, current_names, load
from causalcast.lab.sweeps import grid, summary, task
from tests.lab.miniatures import BUNDLED, RECORD, observed, recorded


def objection(name: str, experiment: Experiment, kept: summary.Summary) -> str | None:
    """Why `kept` is not what today's code gives; `None` if the cheapest cells of its quick part repeat."""
    if [cell.parameters for cell in kept.cells] != grid.cells(experiment) or kept.seeds != grid.seeds_of(experiment):
        return "it has other cells or seeds than the experiment"
    cheapest: dict[object, grid.LabRun] = {}
    for run in sorted(
        grid.runs(experiment, name, quick=True, seeds=[1]), key=lambda run: getattr(run.spec, "nodes", 0)
    ):
        cheapest.setdefault(run.spec.stack if run.spec else run.parameters.get("system", run.key), run)
    records = [task.measure(run) for run in cheapest.values()]
    found = summary.summarize(experiment, records, [1], name=name, command="", version="")
    repeated = summary.repeat(experiment, kept, found)
    # Findings come from the audit on Spark, which does not run here.
    for each in (each for each in repeated.different if each.metric != "findings"):
        return f"{each.statistic} of {each.metric} was {each.was} and is {each.found}, with {each.parameters}"
    return None


def main() -> int:
    """Renew the records that can be renewed, and name the results that cannot stay."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME")
    parser.add_argument("--older", nargs=2, metavar=("NAME", "TEXT"))
    arguments = parser.parse_args()
    record = {name: noted for name, noted in recorded().items() if name in current_names()}
    failed = False
    for name in arguments.older[:1] if arguments.older else arguments.names or sorted(current_names()):
        kept = summary.read(BUNDLED, name)
        if kept is None:
            parser.error(f"{BUNDLED} has no result of {name}")
        if arguments.older:
            summary.write(msgspec.structs.replace(kept, older=arguments.older[1]), BUNDLED)
        elif not kept.older and (today := observed(load(name), kept)) != record.get(name):
            if reason := objection(name, load(name), kept):
                print(f"{name}: {reason}. Run `causalcast lab run {name} --save {BUNDLED}`, or give --older.")
                failed = True
            else:
                print(f"{name}: repeats", flush=True)
                record[name] = today
    lines = (f"{json.dumps(name)}: {json.dumps(record[name])}" for name in sorted(record))
    RECORD.write_text("{\n" + ",\n\n".join(lines) + "\n}\n", encoding="utf-8")  # apart, so that changes merge
    return failed


if __name__ == "__main__":
    sys.exit(main())
