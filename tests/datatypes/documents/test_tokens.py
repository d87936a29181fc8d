"""A shortened token stands for the same cut as the whole one."""

from causalcast.datatypes.core.timeline import Token
from tests.datatypes import internals


def test_tokens_stay_short_and_exact_while_identities_come_and_go(cluster, limits) -> None:
    limits(TOKEN_CHARACTERS=160)
    a, b = (cluster.replica(name, history=1000) for name in "ab")
    cluster.replica("away", history=1000)
    cluster.kill("away")
    cuts = []
    for life in range(14):
        visitor = cluster.replica(f"visitor-with-a-long-name-{life}", journal=False)
        for writer in (visitor, *cluster.random.sample([a, b], cluster.random.randrange(3))):
            writer.sequence("log").append(f"{writer.group.name} {life}")
            cluster.advance(cluster.random.random() / 100)
            giver = cluster.random.choice([a, b])
            cuts.append((giver.token(), giver.value))
        cluster.run(visitor.replicated(3))
        cluster.run(visitor.close(0.1))
    assert len(str(internals.document_of(a).timeline.token(""))) > 500
    away = cluster.restart("away")
    for token, values in cuts:
        assert len(token) <= 160
        assert Token.parse(token, internals.host_of(a).group_id)  # as in 0.1.1
        for replica in (away, a, b):
            cluster.run(replica.wait_for(token))
            assert set(values.get("log", ())) <= set(replica.get("log", ()))
            assert replica.clone(token) == values
