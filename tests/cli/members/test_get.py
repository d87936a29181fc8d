"""`causalcast get` reads a replica's values as a follower."""

import subprocess

import pytest

from causalcast import datatypes
from harness.ports import free_address
from harness.processes import running
from tests.cli.command import COMMAND, assert_one_line, run


@pytest.fixture
def member():
    with datatypes.SyncReplica(datatypes.open("paris", listen="127.0.0.1:0", followers="read")) as replica:
        yield replica


def test_a_value_is_printed_as_json(member):
    member.map("flags").update(dark=True, note="é\x1b")
    member.map("flags").set("users").update({2, 1})
    done = run("get", member.group.address, "flags")
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == '{"dark":true,"note":"\\u00e9\\u001b","users":[1,2]}\n'
    assert_one_line(run("get", member.group.address, "flag"), 1, "no value 'flag'", "'flags'")


def test_a_held_name_is_refused(member):
    member.hold("eu")
    assert_one_line(run("get", member.group.address, "eu"), 2, "only by its holders")


def test_changes_are_printed_as_they_come(member):
    with running([COMMAND, "get", member.group.address, "count", "--watch"], stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"null\n"
        for count in (1, 2):
            member["other"] = count
            member.counter("count").increment()
            assert process.stdout.readline() == b"%d\n" % count


def test_an_address_that_does_not_serve_is_named():
    address = free_address()
    assert_one_line(run("get", address, "flags", "--timeout", "0.5"), 2, address, "cannot be reached")
    assert_one_line(run("get", "paris", "flags"), 2, "paris")
