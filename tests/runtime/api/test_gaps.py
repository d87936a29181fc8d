"""A gap in a topic reaches the log, the status, the journal, the trace, the audit and `causalcast node`."""

import json

import pytest

from causalcast import Gap, MembershipChanged
from causalcast.audit import run_audit
from causalcast.cli.members.node_output import event_line
from causalcast.model import Roster
from causalcast.runtime.journal.snapshot import decode_state, encode_state, events
from causalcast.trace import JsonLinesWriter, TraceEvent, read_jsonl
from causalcast.trace.schema import gap_rows
from tests.runtime.cluster import members, run
from tests.runtime.internals import host_of

NEWS = MembershipChanged(missed=(Gap("b", 2, 4, "doors"),))


def test_a_gap_is_logged_counted_and_traced(tmp_path, caplog):
    async def main():
        async with members("ab", stack="vcube-ps", trace=tmp_path) as (group, _):
            host_of(group).announce(NEWS)
            assert await anext(aiter(group)) == NEWS
            assert group.status().missed == 3

    run(main())
    assert "a: has missed 3 messages that were not kept for it: b:2 to 4 in 'doors'" in caplog.text
    rows = [(row.event, row.origin, row.counter, row.topic) for row in read_jsonl(tmp_path / "a.jsonl") if row.peer]
    assert rows == [("unsubscribe", "b", 2, "doors"), ("subscribe", "b", 4, "doors")]


def test_a_gap_that_is_not_taken_survives_a_snapshot():
    assert list(events(decode_state(encode_state(b"", {}, [NEWS], 0, None)), Roster(("a",)))) == [NEWS]


def test_the_command_prints_the_topic_of_a_gap():
    assert json.loads(event_line(NEWS))["missed"] == [{"origin": "b", "first": 2, "last": 4, "topic": "doors"}]


@pytest.mark.parametrize("topic", ["doors", None])
@pytest.mark.parametrize("is_told", [True, False])
def test_the_audit_excuses_missing_messages_only_behind_a_gap(tmp_path, topic, is_told):
    rows = [TraceEvent("b", number, "broadcast", "b", number, topic) for number in range(1, 6)]
    rows.append(TraceEvent("a", 1, "deliver", "b", 1, topic))
    rows += gap_rows("a", 2, Gap("b", 2, 4, topic or "")) if is_told else ()
    rows.append(TraceEvent("a", 4 if is_told else 2, "deliver", "b", 5, topic))
    writer = JsonLinesWriter(tmp_path / "all.jsonl")
    for row in rows:
        writer.write(row)
    writer.close()
    result = run_audit(tmp_path, engine="local")
    assert (result.verdict != "fail") == is_told
    assert any(note.startswith("Gaps") and note.endswith(": 1.") for note in result.notes) == is_told
