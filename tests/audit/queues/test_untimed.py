"""Where times cannot tell, a message is lost only if the order of lines shows that its group has gone past it."""

import pytest

from tests.audit.local import run_audit
from tests.effort import examples

PATTERNS = {"published": "Sent {id}", "received": "Got {id}", "acknowledged": "Done {id}"}
ALL = range(60)


def audit(folder, consumers, *, sent_at: str = "", done_at: str = "", **options):
    """Audit a publisher of `ALL`, and consumers that each handle some numbers."""
    (folder / "api.log").write_text("".join(f"{sent_at} Sent m{n}\n" for n in ALL))
    for pod, handled in enumerate(consumers):
        (folder / f"w-{pod}.log").write_text("".join(f"{done_at} Done m{n}\n" for n in handled))
    return run_audit(folder, mapping={"patterns": PATTERNS, "options": options})


def without(numbers, *missing: int) -> list[int]:
    return [n for n in numbers if n not in missing]


@pytest.mark.sampled(3)
@pytest.mark.parametrize("done_at", examples(gate=[""], full=["", "2026-03-02 08:00:00"]))
@pytest.mark.parametrize(
    ("consumers", "lost", "undecided"),
    [
        ([ALL[:40]], 0, 20),
        ([ALL[10:]], 0, 10),
        ([without(ALL, 30)], 1, 0),
        ([without(ALL[10:50], 11, 48)], 2, 20),
        ([ALL[::2], ALL[1:40:2]], 0, 10),
        ([ALL[::2], without(ALL[1::2], 31)], 1, 0),
        ([[*ALL[::2], *ALL[1:40:2]]], 0, 10),
        ([without([n ^ 1 for n in ALL], 30, 58)], 1, 1),
    ],
    ids=["tail", "head", "middle", "all three", "one pod ends", "two pods", "partitions", "threads"],
)
def test_only_the_middle_of_a_publisher_without_times_is_lost(tmp_path, consumers, lost, undecided, done_at) -> None:
    result = audit(tmp_path, consumers, done_at=done_at)

    assert (result.counts.get("lost", 0), result.queue.undecided_counts.get("lost", 0)) == (lost, undecided)
    assert result.verdict == ("fail" if lost else "inconclusive" if undecided else "pass")
    assert ("set grace = 0" in "".join(result.queue.doubts)) == bool(undecided)


def test_buckets_and_wide_slices_find_the_same_edges(tmp_path, limits) -> None:
    limits(BUCKET_ROWS=1, _SLICES=10)

    result = audit(tmp_path, [without(ALL[10:50], 11, 48)])

    assert (result.counts, result.queue.undecided_counts) == ({"lost": 2}, {"lost": 20})


@pytest.mark.parametrize(("grace", "counts"), [(0, {"lost": 20}), (5, {})])
def test_only_a_whole_run_makes_the_edges_lost(tmp_path, grace: int, counts: dict) -> None:
    assert audit(tmp_path, [ALL[10:50]], grace=grace).counts == counts


def test_lines_of_one_second_do_not_show_that_the_group_has_gone_past_them(tmp_path) -> None:
    second = "2026-03-02 08:00:00"

    assert audit(tmp_path, [ALL[10:50]], sent_at=second, done_at=second).verdict == "inconclusive"


@pytest.mark.parametrize(("unfinished", "verdict"), [(30, "fail"), (59, "inconclusive")])
def test_without_a_publisher_the_last_receipt_may_be_under_way(tmp_path, unfinished: int, verdict: str) -> None:
    (tmp_path / "w.log").write_text("".join(f"Got m{n}\n" + f"Done m{n}\n" * (n != unfinished) for n in ALL))
    patterns = {event: PATTERNS[event] for event in ("received", "acknowledged")}

    assert run_audit(tmp_path, mapping={"patterns": patterns}).verdict == verdict
