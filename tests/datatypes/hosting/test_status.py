"""A replica's status says what each other member lacks, and why."""

import json

import pydantic

from causalcast.runtime import Status


def row(replica, name):
    return next(link for link in replica.status().links if link.peer == name)


def test_a_keeper_counts_the_writes_of_others_that_an_absent_member_lacks(cluster):
    keeper, writer, absent = map(cluster.replica, ("keeper", "writer", "absent"))
    cluster.settle()
    cluster.run(absent.close())
    for _ in range(500):
        writer.counter("count").increment()
    writer.presence()["cursor"] = 1
    cluster.advance(40)
    assert (row(keeper, "absent").lacks, row(keeper, "writer").lacks) == (500, 0)
    assert keeper.status().heard_s["absent"] > 39
    assert keeper.status().heard_s["writer"] < 3
    assert ("unreachable" in row(keeper, "absent").obstacle, row(keeper, "writer").obstacle) == (True, "")
    cluster.restart("absent")
    cluster.advance(5)
    assert (row(keeper, "absent").lacks, row(keeper, "absent").obstacle) == (0, "")


def test_a_slow_link_a_relay_and_a_wrong_clock_are_shown(cluster):
    paris, tokyo, _ = map(cluster.replica, ("paris", "tokyo", "lima"))
    cluster.set_clock("lima", 60)
    cluster.cut("paris", "tokyo")
    cluster.cut("tokyo", "paris")
    cluster.advance(20)
    assert paris.status().relayed == {"tokyo": "lima"}
    assert round(paris.status().clock_offsets["lima"]) == 60
    assert (row(paris, "tokyo").obstacle, paris.status().heard_s["tokyo"] < 5) == ("", True)
    cluster.link("tokyo", "lima", mbit=0.1)
    tokyo["large"] = cluster.random.randbytes(500_000)
    cluster.advance(5)
    assert row(tokyo, "lima").lacks == 1
    assert "has not acknowledged" in row(tokyo, "lima").obstacle


def test_a_web_framework_can_write_a_status_as_json(cluster):
    paris = cluster.replica("paris")
    cluster.replica("tokyo")
    status = paris.status()
    plain = json.loads(json.dumps(dict(status), allow_nan=False))
    assert plain["links"][0]["lacks"] == 0
    assert json.loads(pydantic.TypeAdapter(Status).dump_json(status)) == plain


def test_laptops_that_are_never_online_together_sync_through_a_hub(cluster):
    cluster.replica("hub")
    for name in ("ada", "bob"):
        laptop = cluster.replica(name)
        cluster.dial_only(name)
        laptop[name] = "online"
        cluster.run(laptop.replicated(2, timeout=10))
        cluster.run(laptop.close())
    cluster.advance(5)
    assert row(cluster["hub"], "ada").lacks == 1
    cluster.partition("ada")
    began = cluster.network.loop.time()
    ada = cluster.restart("ada")
    assert cluster.network.loop.time() - began < 5
    ada["ada"] = "offline"
    cluster.heal()
    cluster.advance(10)
    assert ada.value == cluster["hub"].value == {"ada": "offline", "bob": "online"}
