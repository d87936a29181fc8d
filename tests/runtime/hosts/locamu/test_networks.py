"""`locamu` where a node reaches only its parent, and a root whose command is the same at each start."""

import asyncio
import itertools
import random
from functools import partial

import pytest

import causalcast
from causalcast.daemon.health import why_not_ready
from causalcast.runtime.hosts.locamu.tunnel import WINDOW_BYTES
from tests.runtime.plant import TOPIC, host, play

STACKS = ["locamu", "locamu(routed=true)", "locamu(f=2)", "locamu(f=2, routed=true)"]
LINE = ("r", "r.h", "r.h.g", "r.h.g.s")
BRANCHES = (*LINE, "r.i", "r.i.s")
STAR = ("r", "r.a", "r.b", "r.c")


@pytest.mark.sampled(6)
@pytest.mark.parametrize("lost", LINE[:3])
@pytest.mark.parametrize("stack", STACKS)
def test_nodes_that_reach_only_their_parents_keep_nothing_and_lose_nothing_in_a_replacement(stack, lost, tmp_path):
    async def scene(plant):
        plant.allow_only_parents(BRANCHES)
        await plant.start(*BRANCHES)
        await plant.assert_whole()
        await plant.lose(lost)
        meanwhile = await plant.all_publish()
        await asyncio.sleep(10)
        await plant.start(lost)
        await plant.assert_whole()
        plant.assert_got_once(meanwhile)

    play(scene, stack, tmp_path)


def test_a_joiner_goes_on_over_the_connection_on_which_its_parent_has_accepted_it(tmp_path):
    async def scene(plant):
        await plant.start("r")
        wires = set()
        plant.network.observer = lambda *_: wires.update(plant.network.wires)
        await plant.start("r.a")
        assert len(wires) == 2  # the ends of one connection

    play(scene, "locamu", tmp_path)


@pytest.mark.parametrize("stack", STACKS[:2])
def test_a_gateway_is_replaced_before_its_sensor_has_met_the_hub(stack, tmp_path):
    async def scene(plant):
        plant.cut("r.h", "r.h.g.s")
        await plant.start(*LINE)
        await plant.lose("r.h.g")
        assert plant.nodes["r.h"].status().peers["r.h.g.s"].heard_s is None
        meanwhile = await plant.all_publish()
        await plant.start("r.h.g")
        await plant.assert_whole()
        plant.assert_got_once(meanwhile)

    play(scene, stack, tmp_path)


@pytest.mark.sampled(8)
@pytest.mark.parametrize("later_s", [0, 0.5, 1, 1.5, 2, 2.5])
@pytest.mark.parametrize("stack", STACKS)
def test_a_sensor_is_replaced_at_any_moment_of_its_new_gateways_join(stack, later_s, tmp_path):
    async def scene(plant):
        await plant.start(*LINE)
        await plant.lose("r.h.g.s")
        await plant.lose("r.h.g")
        await asyncio.sleep(15)
        # The gateway is accepted long before it learns of the former sensor.
        plant.network.latency_s[host("r.h"), host("r.h.g")] = 0.7
        gateway = asyncio.create_task(plant.start("r.h.g"))
        await asyncio.sleep(later_s)
        await plant.start("r.h.g.s")
        await gateway
        await plant.assert_whole()

    play(scene, stack, tmp_path)


@pytest.mark.parametrize(("one", "relay", "other"), [LINE[1:], ("r.h", "r", "r.i")])
def test_a_detour_that_is_closed_later_is_reported_and_works_again_once_it_opens(one, relay, other, tmp_path):
    async def scene(plant):
        await plant.start(*BRANCHES)
        plant.cut(one, other)
        await plant.assert_whole()
        for name, peer in ((one, other), (other, one)):
            status = plant.nodes[name].status()
            assert status.relayed == {peer: relay}
            assert status.peers[peer].reason.startswith("no detour")
        plant.network.mend_all()
        await asyncio.sleep(100)
        assert not plant.nodes[one].status().relayed
        await plant.kill(relay)
        said = await plant.all_publish()
        await asyncio.sleep(10)
        plant.assert_got_once(said)

    play(scene, "locamu", tmp_path)


def test_an_idle_tunnel_stays_open_and_rests(tmp_path, caplog):
    async def scene(plant):
        plant.allow_only_parents(LINE[:3])
        await plant.start(*LINE[:3])
        await plant.assert_whole()
        before = plant.nodes["r.h"].status().sent_bytes
        caplog.clear()
        await asyncio.sleep(600)
        assert plant.nodes["r.h"].status().sent_bytes - before < 2000
        assert plant.nodes["r"].status().relayed
        assert "is down" not in caplog.text

    play(scene, "locamu", tmp_path)


def test_a_tunnel_carries_more_than_its_window_past_a_stuck_gateway_to_a_reader_that_pauses(tmp_path, limits):
    limits(QUEUED_EVENTS=2)
    payloads = [random.Random(number).randbytes(WINDOW_BYTES // 2) for number in range(12)]

    async def scene(plant):
        plant.allow_only_parents(LINE[:3])
        await plant.start(*LINE[:3])
        await asyncio.sleep(20)
        for name in ("r.h", "r.h.g"):
            plant.readers[name].cancel()
        for payload in payloads:
            await plant.nodes["r"].broadcast(payload, TOPIC)
        await asyncio.sleep(20)
        assert plant.nodes["r.h.g"].status().received_bytes < sum(map(len, payloads))
        plant.read("r.h.g")
        await asyncio.sleep(20)
        assert plant.got["r.h.g"] == payloads

    play(scene, "locamu", tmp_path)


@pytest.mark.parametrize("stack", STACKS[:2])
def test_a_site_that_sleeps_through_two_replacements_blocks_neither_and_joins_again(stack, tmp_path):
    async def scene(plant):
        await plant.start("r", "r.h", "r.h.a", "r.h.b")
        await plant.kill("r.h.a")
        for name in ("r", "r.h"):
            await plant.lose(name)
            await plant.start(name)
        await plant.start("r.h.a")
        await asyncio.sleep(10)
        assert plant.errors.pop("r.h.a").endswith("; start it again")
        await plant.kill("r.h.a")
        await plant.start("r.h.a")
        await plant.assert_whole()

    play(scene, stack, tmp_path)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("join", [[], ["r:7400"], ["r-a:7400"]], ids=["nobody", "itself", "a child"])
@pytest.mark.parametrize("has_left", [False, True])
@pytest.mark.parametrize("stack", STACKS[:2])
def test_a_root_joins_its_tree_although_it_can_dial_no_child(stack, has_left, join, tmp_path):
    async def scene(plant):
        plant.network.dial_only.update(map(host, STAR[1:]))
        await plant.start(*STAR)
        for _ in range(2):
            await plant.assert_whole()
            if has_left:
                await plant.nodes["r"].leave()
            await plant.lose("r")
            meanwhile = await plant.all_publish()
            await plant.start("r", join=join)
        await plant.assert_whole()
        plant.assert_got_once(meanwhile)

    play(scene, stack, tmp_path)


@pytest.mark.parametrize("stack", STACKS[:2])
def test_a_child_that_sleeps_behind_nat_delays_a_new_root_and_joins_again(stack, tmp_path):
    async def scene(plant):
        plant.network.dial_only.update(map(host, STAR[1:]))
        await plant.start(*STAR)
        await plant.kill("r.c")
        await plant.lose("r")
        await plant.start("r", "r.c")
        await asyncio.sleep(10)
        del plant.errors["r.c"]
        await plant.kill("r.c")
        await plant.start("r.c")
        await plant.assert_whole()

    play(scene, stack, tmp_path)


def test_a_lone_root_that_is_called_late_stops_and_joins_at_its_next_start(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a")
        await plant.kill("r.a")
        await plant.lose("r")
        await plant.start("r", "r.a")
        await asyncio.sleep(5)
        assert plant.errors.pop("r").endswith("r.a of the older tree has connected to it; start it again")
        await plant.kill("r")
        await plant.start("r")
        await plant.assert_whole()

    play(scene, "locamu", tmp_path)


def test_a_root_with_a_second_tree_reports_a_conflict_and_is_not_ready_while_it_is_called(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a")
        await plant.kill("r.a")
        await plant.lose("r")
        await plant.start("r", "r.b", "r.a")
        await asyncio.sleep(60)
        status = plant.nodes["r"].status()
        assert status.conflict.startswith("r.a belongs to an older tree")
        assert "older tree" in why_not_ready(status)
        await plant.lose("r.a")
        await plant.start("r.a")
        await plant.assert_whole()

    play(scene, "locamu", tmp_path)


def test_a_root_whose_caller_ends_too_founds_a_tree_with_the_usual_paths(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a")
        # The new root cannot get in at once, since r.a waits for a sibling that it has never met.
        plant.cut("r.a", "r.b")
        await plant.start("r.b")
        for name in ("r.b", "r"):
            await plant.lose(name)
        starting = asyncio.create_task(plant.start("r"))
        await asyncio.sleep(5)
        await plant.lose("r.a")
        await starting
        assert plant.nodes["r"].identity != "r"
        await plant.start("r.a")
        await plant.nodes["r.a"].broadcast(b"up", "@..")
        await plant.assert_whole()
        assert b"up" in plant.got["r"]

    play(scene, "locamu", tmp_path)


@pytest.mark.sampled(11)
@pytest.mark.parametrize("has_met", [True, False], ids=["met", "only heard of"])
@pytest.mark.parametrize("runs_on", [False, True], ids=["returns", "runs on"])
@pytest.mark.parametrize("depth", [2, 3])
@pytest.mark.parametrize("stack", STACKS)
def test_a_node_of_a_former_tree_is_told_so_and_evicts_nobody(stack, depth, runs_on, has_met, tmp_path):
    """The node dials its grandparent, whose name another process has by now. It may never have reached the first."""
    *renewed, former = LINE[: depth + 1]

    async def scene(plant):
        if not has_met:
            plant.cut(renewed[-2], former)
        await plant.start(*renewed, former)
        if not runs_on:
            await plant.kill(former)
        for name in reversed(renewed):
            await plant.lose(name)
        # A root that is dialled before it has founded its tree would wait for the former one.
        for name in renewed:
            plant.cut(name, former)
        await plant.start(*renewed)
        plant.network.mend_all()
        if not runs_on:
            await plant.start(former)
        await asyncio.sleep(30)
        assert [*plant.errors] == [former]

    play(scene, stack, tmp_path)


@pytest.mark.parametrize("children", [("r.a", "r.b"), ("a", "b")], ids=["paths", "smaller names"])
def test_a_root_that_lists_itself_and_its_children_founds_the_tree(children, tmp_path):
    async def scene(plant):
        listed = [f"{host(name)}:7400" for name in ("r", *children)]
        await asyncio.gather(plant.start("r", join=listed), *(plant.start(name, join="r:7400") for name in children))
        await plant.assert_whole()

    play(scene, "locamu", tmp_path)


@pytest.mark.parametrize("stack", ["locamu", "locamu(routed=true)"])
def test_a_plain_name_that_returns_under_a_far_parent_has_new_ids(stack, tmp_path):
    """Neither parent hears of the other's children, so both visitors have the identity `guest`."""

    async def scene(plant):
        await plant.start("r", "r.a", "r.a.a", "r.b", "r.b.b")
        tags = []
        for place in ("r-a-a", "r-b-b"):
            async with causalcast.open("guest", listen="guest:7400", join=f"{place}:7400", stack=stack) as guest:
                tags.append(await guest.broadcast(b"hello"))
            await asyncio.sleep(30)
        assert tags[0].dot == tags[1].dot
        assert len({causalcast.Message(b"", tag).id for tag in tags}) == 2

    play(scene, stack, tmp_path)


@pytest.mark.parametrize("stack", STACKS[:2])
def test_nodes_with_one_join_list_keep_their_places_whoever_answers_first(stack, tmp_path):
    async def scene(plant):
        listed = ["c:7400", "b:7400", "a:7400"]
        await asyncio.gather(*(plant.start(name, join=listed) for name in "abc"))
        await plant.start("d", join=listed)
        for lost in "dcab":
            await plant.lose(lost)
            await plant.start(lost, join=listed)
        await plant.start("door", join="b:7400")
        await plant.assert_whole()
        assert not any(node.status().silent for node in plant.nodes.values())
        await plant.nodes["door"].broadcast(b"below b", "x@a.b")

    play(scene, stack, tmp_path)


def test_a_new_root_says_whether_it_waits_for_a_call_or_for_the_child_that_has_called(tmp_path):
    async def scene(plant):
        await plant.start(*LINE[:2])
        await plant.lose("r")
        plant.network.latency_s[host("r.h"), host("r")] = 0.1
        root = causalcast.open("r", listen=f"{host('r')}:7400", stack="locamu")
        entering = asyncio.create_task(root.__aenter__())
        waits = []
        while not entering.done():
            await asyncio.sleep(0.02)
            waits.append(root.status().waiting)
        plant.nodes["r"] = await entering
        assert "a connection from a child" in waits[0]
        assert any("r.h to admit it to the older tree" in each for each in waits)

    play(scene, "locamu", tmp_path)


def test_a_new_root_listens_on_while_a_grandchild_dials_it(tmp_path):
    async def scene(plant):
        await plant.start(*LINE[:3])
        for name in LINE[1:3]:
            await plant.kill(name)
        await plant.lose("r")
        root = asyncio.create_task(plant.start("r"))
        await plant.start("r.h.g")
        await asyncio.sleep(4)
        await plant.start("r.h")
        await root
        await plant.assert_whole()

    play(scene, "locamu", tmp_path)


@pytest.mark.parametrize(
    ("journals", "older", "stopped"),
    [
        ((), ("r.a",), ("r.a",)),
        ((), ("r.a", "r.a.x", "r.a.y"), ("r", "r.b")),
        (("r.b",), ("r.a", "r.a.x", "r.a.y"), ("r.a",)),
        (("r.a",), ("r.a",), ("r", "r.b")),
        (("r.b", "r.a.x"), ("r.a", "r.a.x"), ()),
    ],
)
def test_of_two_trees_one_without_journals_gives_way(journals, older, stopped, tmp_path):
    async def scene(plant):
        async def start(*names):
            for name in names:
                await plant.start(name, **({} if name in journals else {"journal": None}))

        await start("r", *older)
        await plant.lose("r")
        plant.network.divide(dict.fromkeys(map(host, older), 1))
        await start("r", "r.b")
        plant.network.divide({})
        await asyncio.sleep(20)
        assert sorted(plant.errors) == [*stopped]
        assert bool(plant.nodes["r"].status().conflict) == (not stopped)
        while failed := sorted(plant.errors):
            for name in failed:
                await plant.lose(name)
            plant.errors.clear()
            await start(*failed)
            await asyncio.sleep(30)
        if stopped:
            await plant.assert_whole()

    play(scene, "locamu", tmp_path)


def test_children_that_nobody_can_introduce_to_a_new_root_are_told_so(tmp_path):
    async def scene(plant):
        await plant.start(*STAR)
        for one, other in itertools.product(STAR[:2], STAR[2:]):
            plant.cut(one, other)
        for name in STAR[:2]:
            await asyncio.sleep(10)
            await plant.lose(name)
            await plant.start(name)
        plant.network.mend_all()
        await asyncio.sleep(30)
        assert sorted(plant.errors) == ["r.b", "r.c"]

    play(scene, "locamu", tmp_path)


def test_a_root_at_an_address_that_a_child_only_remembers_ends_no_tree(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a")
        await plant.kill("r.a")
        await plant.lose("r")
        await plant.start("r", "r.b", journal=None)
        await plant.start("r.a", join=[])
        await asyncio.sleep(20)
        assert not plant.errors
        assert plant.nodes["r"].status().conflict

    play(scene, "locamu", tmp_path)


def test_a_second_process_with_a_childs_name_evicts_no_child_that_calls_the_new_root(tmp_path):
    async def scene(plant):
        await plant.start(*STAR[:3])
        plant.cut("r.a", "r.b")
        await asyncio.sleep(10)
        await plant.lose("r")
        root = asyncio.create_task(plant.start("r"))
        with pytest.raises(causalcast.JoinError):
            await causalcast.open("r.b", listen="stray:7400", join="r:7400", stack=plant.stack).__aenter__()
        await root
        await plant.assert_whole()

    play(scene, "locamu(routed=true)", tmp_path)


def test_a_new_root_whose_contact_loses_its_disk_before_the_welcome_begins_anew(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a")
        await plant.lose("r")
        plant.network.latency_s["r", "r-a"] = 0.5
        root = asyncio.create_task(plant.start("r"))
        while not any(name.startswith("r+") for name in plant.nodes["r.a"].connected()):
            await asyncio.sleep(0.05)
        await asyncio.sleep(0.1)
        await plant.lose("r.a")
        child = asyncio.create_task(plant.start("r.a"))
        errors = await asyncio.gather(root, child, return_exceptions=True)
        assert "was not admitted" in str(errors[0])
        await plant.start("r", "r.a")
        await plant.assert_whole()

    play(scene, "locamu", tmp_path)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("how", ["kill", "close", "cut off"])
@pytest.mark.parametrize("stack", STACKS[:2])
def test_a_node_of_one_list_restarts_while_the_root_is_down_and_moves_back_later(stack, how, tmp_path):
    names = "abcd"
    shared = {"join": [f"{name}:7400" for name in names]}

    async def scene(plant):
        await asyncio.gather(*(plant.start(name, **shared) for name in names))
        await asyncio.sleep(5)
        if how == "cut off":
            for name in "bcd":
                plant.cut("a", name)
            root = plant.nodes.pop("a")
        else:
            await (plant.kill("a") if how == "kill" else plant.nodes.pop("a").close())
        await asyncio.sleep(10)
        await plant.lose("d")
        await plant.start("d", **shared)
        said = await plant.all_publish()
        await asyncio.sleep(10)
        plant.assert_got_once(said)
        if how == "cut off":
            plant.network.mend_all()
            plant.nodes["a"] = root
        else:
            await plant.start("a", **shared)
        await plant.assert_whole()
        await plant.lose("d")
        await plant.start("d", **shared)
        await plant.assert_whole()
        assert {causalcast.member_name(each) for each in plant.nodes["d"].members} == {*names}

    play(scene, stack, tmp_path)


def test_the_name_of_a_running_node_is_refused_while_the_root_is_down(tmp_path):
    shared = {"join": [f"{name}:7400" for name in "abc"]}

    async def scene(plant):
        await asyncio.gather(*(plant.start(name, **shared) for name in "abc"))
        await plant.kill("a")
        await asyncio.sleep(10)
        with pytest.raises(causalcast.JoinError, match="another 'c' is running"):
            await causalcast.open("c", listen="elsewhere:7400", stack="locamu", **shared).__aenter__()

    play(scene, "locamu", tmp_path)


@pytest.mark.parametrize(
    ("stack", "together"),
    [
        *itertools.product(["locamu(f=0)", "locamu(f=0, routed=true)"], [False, True]),
        *zip(STACKS[:2], [False] * 2, strict=True),
    ],
)
def test_nodes_that_are_cut_off_do_not_all_leave_with_a_message_in_any_order(stack, together, tmp_path):
    names = [*LINE, "r.h.g.s.t"]
    cut_off = names[3:] if "f=0" in stack else names[2:]

    async def leave(node):
        try:
            await node.leave()
        except causalcast.LastHolderError:
            return "refused"
        return "left"

    async def scene(plant, order):
        await plant.start(*names)
        await asyncio.sleep(5)
        plant.network.divide({host(name): 1 for name in cut_off})
        await plant.nodes[names[-1]].broadcast(b"only here", TOPIC)
        await asyncio.sleep(3)
        leaves = [leave(plant.nodes[name]) for name in order]
        outcomes = await asyncio.gather(*leaves) if together else [await each for each in leaves]
        assert "refused" in outcomes, order

    for number, order in enumerate(itertools.permutations(cut_off)):
        (tmp_path / str(number)).mkdir()
        play(partial(scene, order=order), stack, tmp_path / str(number))


async def is_refused(node, after_s=0):
    await asyncio.sleep(after_s)
    try:
        await node.leave()
    except causalcast.LastHolderError:
        return True
    return False


@pytest.mark.sampled(3)
@pytest.mark.parametrize("stack", STACKS[:3])
@pytest.mark.parametrize(
    ("names", "absent"),
    [(LINE, "r"), (STAR, "r"), (STAR, "r.c")],
    ids=["a branch", "siblings", "a root with children"],
)
def test_nodes_that_leave_within_a_round_trip_never_confirm_each_other_in_a_circle(names, absent, stack, tmp_path):
    async def scene(plant, delays):
        await plant.start(*names)
        await asyncio.sleep(5)
        plant.network.divide({host(absent): 1})
        leavers = [node for name, node in plant.nodes.items() if name != absent]
        await leavers[-1].broadcast(b"only here", TOPIC)
        await asyncio.sleep(3)
        assert any(await asyncio.gather(*(is_refused(node, delays.uniform(0, 0.002)) for node in leavers)))

    for seed in range(1, 13):
        (tmp_path / str(seed)).mkdir()
        play(partial(scene, delays=random.Random(seed)), stack, tmp_path / str(seed), seed)


@pytest.mark.parametrize("stack", STACKS[:2])
@pytest.mark.parametrize(
    ("names", "down", "leaver", "heir"),
    [
        (STAR[:3], ["r"], "r.a", "r.b"),
        (STAR[:3], ["r"], "r.b", "r.a"),
        (LINE[:3], ["r"], "r.h", "r.h.g"),
        (LINE, ["r", "r.h.g"], "r.h", "r.h.g.s"),
    ],
    ids=["a later sibling", "an earlier sibling", "a child", "a grandchild whose parent is down"],
)
def test_a_node_leaves_while_the_root_is_down_if_one_that_stays_can_pass_its_messages_on(
    names, down, leaver, heir, stack, tmp_path
):
    async def scene(plant):
        await plant.start(*names)
        await asyncio.sleep(5)
        for name in down:
            await plant.kill(name)
        await asyncio.sleep(3)
        await plant.nodes[leaver].broadcast(b"last words", TOPIC)
        await plant.nodes.pop(leaver).leave()
        assert await is_refused(plant.nodes[heir])
        await plant.start(*down)
        await asyncio.sleep(20)
        assert plant.got["r"] == [b"last words"]

    play(scene, stack, tmp_path)


@pytest.mark.parametrize("is_behind_nat", [False, True])
@pytest.mark.parametrize("names", [LINE, STAR], ids=["a line", "a star"])
def test_a_whole_tree_leaves_at_once_after_all_have_published(names, is_behind_nat, tmp_path):
    async def scene(plant):
        plant.allow_only_parents(names if is_behind_nat and names is STAR else ())
        await plant.start(*names)
        await asyncio.sleep(5)
        await plant.all_publish()
        assert not any(await asyncio.gather(*map(is_refused, plant.nodes.values())))

    for seed in range(1, 7):
        (tmp_path / str(seed)).mkdir()
        play(scene, "locamu", tmp_path / str(seed), seed)


@pytest.mark.parametrize("reads", ["at once", "after its next start"])
@pytest.mark.parametrize("stack", STACKS[:2])
def test_an_evicted_site_gets_back_what_it_has_published_while_it_was_offline(stack, reads, tmp_path):
    async def scene(plant):
        plant.allow_only_parents(STAR)
        await plant.start(*STAR)
        site = plant.nodes["r.c"]
        await site.broadcast(b"arrives", TOPIC)
        await asyncio.sleep(10)
        if reads != "at once":
            plant.readers["r.c"].cancel()
        plant.network.divide({host("r.c"): 1})
        sent = [(await site.broadcast(b"%d" % number, TOPIC), b"%d" % number) for number in range(5)]
        plant.nodes["r"].evict("r.c")
        plant.network.divide({})
        await asyncio.sleep(30)
        with pytest.raises(causalcast.EvictedError) as caught:
            await site.broadcast(b"too late", TOPIC)
        await site.close()
        await plant.start("r.c")
        await asyncio.sleep(5)
        assert plant.got["r"] == [b"arrives"]
        expected = [causalcast.Lost(tag.dot, payload, TOPIC, certain=False) for tag, payload in sent]
        assert plant.lost == [*caught.value.unconfirmed] == expected
        assert [each.id for each in plant.lost] == [causalcast.Message(payload, tag, TOPIC).id for tag, payload in sent]

    play(scene, stack, tmp_path)


def test_a_node_that_meets_its_successor_gets_its_messages_back(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a")
        plant.network.divide({host("r.a"): 1})
        await plant.nodes["r.a"].broadcast(b"only here", TOPIC)
        await plant.nodes.pop("r").close(0)
        del plant.disks["r"]
        await plant.start("r")
        async with causalcast.open("r.a", listen="heir:7400", stack="locamu", join="r:7400"):
            plant.network.divide({})
            await asyncio.sleep(60)
            assert "r.a" in plant.errors
        assert [each.payload for each in plant.lost] == [b"only here"]

    play(scene, "locamu", tmp_path)
