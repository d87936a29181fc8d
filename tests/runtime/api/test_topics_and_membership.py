"""How membership changes reach a member that iterates a topic beside its group."""

import asyncio

from causalcast import Delivered, MembershipChanged
from tests.runtime.topics import drain, play


def test_the_group_yields_membership_changes_and_messages_in_the_order_of_their_arrival(tmp_path):
    async def scene(members):
        writer, leaver, reader = await members.start_all("x", "y")
        await writer.topic("x").publish(b"apart")
        assert (await anext(reader.topic("x"))).payload == b"apart"
        for step in (
            lambda: writer.topic("y").publish(b"before"),
            leaver.leave,
            lambda: writer.topic("y").publish(b"after"),
            writer.leave,
        ):
            await step()
            await asyncio.sleep(1)
        seen = []
        while reader.untaken:
            match await anext(reader):
                case Delivered(message):
                    seen.append(message.payload)
                case MembershipChanged(left=left):
                    seen += left
        assert seen == [b"before", "r.a", b"after", "r"]

    play(scene, "locamu", tmp_path)


def test_the_iteration_of_a_topic_ends_with_that_of_the_group_while_the_leave_is_unacknowledged(tmp_path):
    async def scene(members):
        _, _, reader = await members.start_all("x", journal=None)
        iterations = [asyncio.create_task(drain(each)) for each in (reader.topic("x"), reader)]
        await asyncio.sleep(5)
        for other in ("n0", "n1"):
            members.network.stall("n2", other, 3)
        closing = asyncio.create_task(reader.close(60))
        await asyncio.sleep(1)
        assert [task.done() for task in (*iterations, closing)] == [True, True, False]
        await asyncio.gather(closing, *iterations)

    play(scene, "locamu", tmp_path)
