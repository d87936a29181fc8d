"""A verdict that a write is lost holds only for one history, so a replay in another runs no write twice."""

from types import SimpleNamespace

from causalcast import Dot, Lost
from causalcast.protocols.tcb.wire.digests import Fate
from causalcast.runtime.hosts.tcb import lost
from causalcast.runtime.journal.lifecycle import RejoinState
from tests.store.server.peers.support import ask, store


def history(fate):
    """Stands for the protocol of a member whose history gives one verdict on every message."""
    return SimpleNamespace(
        counts=lambda: {"tokyo": 9},
        fate=lambda *_: fate,
        unstable_messages=lambda _: [],
        multicast=SimpleNamespace(is_on=False),
    )


def test_a_message_that_one_history_has_refuted_is_judged_anew_in_the_next():
    listed = RejoinState(unconfirmed=(Lost(Dot("tokyo", 5), b"push", "", True),), runs=(7,), identity="london")
    refuted = lost.narrowed(listed, history(Fate.LOST))
    assert [each.certain for each in lost.losses(refuted, history(Fate.KEPT))] == [True]

    inherited = lost.with_unconfirmed(refuted, history(Fate.LOST), "london+1", None, outdated=False)
    assert inherited.runs == (7,)
    verdicts = {fate: [each.certain for each in lost.losses(inherited, history(fate))] for fate in Fate}
    assert verdicts == {Fate.KEPT: [], Fate.LOST: [True], Fate.LIKELY_KEPT: [False], Fate.UNKNOWN: [False]}


def lose_writes_of(cluster, name, *commands):
    cluster.partition(name)
    for command in commands:
        ask(cluster, name, *command)
    cluster.advance(1)
    ask(cluster, "paris", "causal", "evict", name)
    cluster.heal()
    cluster.advance(15)


def test_a_replay_that_is_lost_itself_is_not_run_beside_the_writes_that_it_has_replayed():
    with store() as cluster:
        lose_writes_of(cluster, "london", ("rpush", "orders", 1))
        lose_writes_of(cluster, "london", ("causal", "lost", "replay"))  # london runs replays, being first by name
        assert ask(cluster, "london", "llen", "orders") == 0
        ask(cluster, "london", "causal", "lost", "replay")
        assert ask(cluster, "london", "llen", "orders") == 1


def test_a_list_from_before_a_resync_is_not_replayed_into_the_side_that_has_its_writes():
    with store() as cluster:
        # london's write reaches only tokyo. paris evicts both, and london joins paris and lists the write.
        cluster.partition("paris")
        ask(cluster, "london", "rpush", "orders", 1)
        cluster.advance(1)
        for name in ("london", "tokyo"):
            ask(cluster, "paris", "causal", "evict", name)
        cluster.heal()
        cluster.partition("tokyo")
        cluster.advance(15)
        for name in ("london", "paris"):
            ask(cluster, "tokyo", "causal", "evict", name)
        assert ask(cluster, "london", "llen", "orders") == 0
        cluster.heal()
        cluster.advance(10)
        assert ask(cluster, "london", "causal", "resync", "tokyo") == "OK"
        cluster.advance(20)
        ask(cluster, "london", "causal", "lost", "replay")
        assert ask(cluster, "london", "llen", "orders") == 1
