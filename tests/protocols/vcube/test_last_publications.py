"""Who gets the last publication of a crashed publisher, and when a publisher concludes that it has reused a number."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from causalcast.model import Roster
from causalcast.protocols.vcube.messages import PUB, Publication
from causalcast.protocols.vcube.recovery.heirs import INVITED_MEMBERS, Heirs
from causalcast.protocols.vcube.recovery.reuse import ReuseWatch
from causalcast.protocols.vcube.topic import PubSubTopic
from causalcast.protocols.vcube.topology.membership import VCube
from tests.protocols.recording import RecordingPort


def publication(counter):
    return Publication("p", "t", counter, (), b"")


def receivers(size, act):
    """Return the slots to which the member at slot 0 of a cube sends something while `act` uses its `Heirs`."""
    pubsub = Mock(spares=SimpleNamespace(members=0))
    act(Heirs(pubsub, VCube(RecordingPort("p00"), Roster(f"p{slot:02}" for slot in range(size)))))
    return [call.args[0] for call in pubsub.send_to.call_args_list]


@pytest.mark.parametrize(("publisher", "heir"), [(2, 3), (5, 4), (6, 7)])
def test_the_heir_is_the_subscriber_nearest_to_the_publisher(publisher, heir):
    topic = SimpleNamespace(view=0xFF, relied_on=lambda _: 0xFF)
    assert receivers(8, lambda heirs: heirs.hand(topic, publication(1), publisher)) == [heir]


@pytest.mark.parametrize(
    ("size", "invited"), [(INVITED_MEMBERS + 1, [*range(1, INVITED_MEMBERS + 1)]), (32, [1, 2, 4, 8, 16])]
)
def test_a_former_subscriber_invites_all_members_of_a_small_cube_and_its_neighbours_in_a_large_one(size, invited):
    topic = PubSubTopic("t")
    topic.kept[1] = publication(1)
    assert receivers(size, lambda heirs: heirs.offer(topic, 1 << 1)) == invited


@pytest.mark.parametrize("made_known", [2, 3, 5])
def test_a_subscriber_that_has_a_publication_which_is_still_queued_shows_that_numbers_are_reused(made_known):
    for found in range(2, 7):
        watch = ReuseWatch(SimpleNamespace(column=0, repairer=SimpleNamespace(is_on=True)))
        topic = PubSubTopic("t")
        watch.queues(topic, 2)
        topic.reach(0, 5)
        watch.makes_known(topic, made_known)
        watch.check(topic, SimpleNamespace(kind=PUB, number=1, waiting=[publication(found)]))
        assert watch.reused_topic == ("t" if found > made_known else None)
