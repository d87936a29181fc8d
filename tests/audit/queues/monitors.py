"""The monitor without Spark and without a clock."""

from causalcast.audit.mapping import records as record_chunks
from causalcast.audit.mapping.extraction import Extractor
from causalcast.audit.mapping.file import load_mapping
from causalcast.audit.queues.monitor.arrivals import ArrivalMaker, unpacked
from causalcast.audit.queues.monitor.terms import MonitorTerms
from causalcast.audit.queues.monitor.window import MessageWindow
from tests.audit.queues.runs import START

A_DAY_LATER = (START + 86_400_000) * 1000


class Monitor:
    """The windows of all buckets, with a wall clock that the test moves. They are saved and restored in every step."""

    def __init__(self, mapped: dict, *, by_lines: bool = False, now: int = A_DAY_LATER) -> None:
        self.mapping = load_mapping(mapped)
        self.terms = MonitorTerms.of(self.mapping, None, None, None, by_lines=by_lines)
        self.saved = [None] * self.terms.buckets
        self.now = now
        self.cases = []

    def step(self, records: list[dict] = (), *, after: float = 1, partitions: dict | None = None) -> list[dict]:
        """Add the lines of one file, or those of some `partitions` of Kafka, so many seconds after the last step."""
        self.now += round(after * 10**6)
        maker = ArrivalMaker(self.mapping, self.terms)
        for file, lines in (partitions or {"rows": records}).items():
            extractor = Extractor(self.mapping, file)
            numbers = [each.get("line", 0) for each in lines]
            chunk = record_chunks.RecordChunk(list(lines), numbers, [None] * len(lines))
            maker.add(file, len(lines), [extractor.events(chunk)] if lines else [], extractor.tally)
            if partitions:
                maker.add_partition(file, self.now)
        arrivals = maker.arrivals(self.now) if maker.read else None
        found = []
        for bucket, saved in enumerate(self.saved):
            state, is_discarded = MessageWindow.restored(saved, self.terms)
            assert not is_discarded
            found += state.step(bucket, [arrivals[bucket]] if arrivals else [], self.now, self.terms)
            self.saved[bucket] = state.saved()
        self.cases += found
        return found

    def named(self, kind: str) -> list[str]:
        return sorted(case["message"] for case in self.cases if case["kind"] == kind)

    def count(self, kind: str) -> int:
        return sum(case["count"] for case in self.cases if case["kind"] == kind)

    def held(self) -> list[int]:
        states = (MessageWindow.restored(saved, self.terms)[0] for saved in self.saved)
        return [len(unpacked(state.tables["held"])) for state in states]
