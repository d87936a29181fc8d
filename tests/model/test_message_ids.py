"""Users store `Message.id` as a key, so its text is fixed, and no names make two ids equal."""

import itertools
import json

from causalcast.cli.members.node_output import event_line
from causalcast.model import Delivered, Lost, Message, Roster, Stable, Tag


def message(origin, counter, topic=""):
    return Message(b"", Tag(origin, counter, (), (), Roster(())), topic)


def test_an_id_keeps_its_text():
    assert message("paris", 3).id == "paris:3"
    assert message("hq.1+a1878c8b", 3, "küche/tür@hq").id == "hq.1+a1878c8b:3:küche/tür@hq"
    assert message("web:80", 3, "5%\0").id == "web%3A80:3:5%25%00"


def test_names_with_separators_make_no_two_ids_equal():
    names = ("a", "1", "a:1", "1:a", "a%3A1", "\0", "%00")
    cases = list(itertools.product(names, (1, 11), ("", *names)))
    assert len({message(*case).id for case in cases}) == len(cases)


def test_a_node_prints_the_id_in_each_line_about_a_message():
    one = message("paris", 3, "orders")
    for event in (Delivered(one), Stable(one.tag, one.topic), Lost(one.tag.dot, b"", one.topic)):
        assert json.loads(event_line(event))["id"] == one.id
