"""A status counts the writes that another member lacks, and not the messages that carry no write."""

import pytest


@pytest.mark.parametrize("writes", [0, 3])
def test_changes_of_presence_are_no_writes_that_a_member_lacks(cluster, writes):
    keeper, writer, _ = map(cluster.replica, ("keeper", "writer", "distant"))
    writer.counter("count").increment()
    cluster.settle()
    cluster.advance(5)
    cluster.partition("distant")
    for position in range(5):
        writer.presence()["cursor"] = position
        if position < writes:
            writer.counter("count").increment()
        cluster.advance(1)
    cluster.advance(5)
    for replica, peer in ((keeper, "writer"), (writer, "keeper")):
        assert {link.peer: link.lacks for link in replica.status().links} == {peer: 0, "distant": writes}
