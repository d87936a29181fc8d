"""Experiments on the five systems in three regions, and their runs without Spark."""

from statistics import fmean

from causalcast.lab.experiment import load
from causalcast.lab.sweeps import grid, task

S = 10**9
FIVE = ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu")
REGIONS = """regions = { names = ["eu", "us", "asia"], baselines_ns = [
    [1_000_000, 45_000_000, 80_000_000], [45_000_000, 1_000_000, 110_000_000],
    [80_000_000, 110_000_000, 1_000_000]] }"""


class Rows(list):
    """A sink for a trace."""

    write = list.append

    def __bool__(self):
        return True

    def of(self, event):
        return [row for row in self if row.event == event]

    def latencies(self):
        """Return the sender, the receiver, the second of the broadcast and the seconds of each delivery."""
        sent = {(row.topic, row.origin, row.counter): row.time_ns for row in self.of("broadcast")}
        return [
            (row.origin, row.process, at_ns / S, (row.time_ns - at_ns) / S)
            for row in self.of("deliver")
            for at_ns in [sent[row.topic, row.origin, row.counter]]
        ]

    def mean_latency(self, where=lambda *_: True):
        return fmean(took for sender, receiver, at, took in self.latencies() if where(sender, receiver, at))


def saved(folder, text, name="mine"):
    file = folder / f"{name}.toml"
    file.write_text(f'title = "Mine"\nsource = "own"\nshows = "Mine."\n{text}')
    return str(file)


def runs_of(folder, text, **options):
    file = saved(folder, text)
    return grid.runs(load(file), file, all_probes=False, **options)


def measured(run, measuring=task.measure):
    """Return the metrics and the trace of a run."""
    rows = Rows()
    return measuring(run, rows, None).measured, rows
