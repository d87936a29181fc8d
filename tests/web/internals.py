"""The private names that the tests of the back ends need."""

import os
import time


def channels_of(layer):
    """The channels for which a layer keeps anything."""
    return set(layer._inboxes[os.getpid()]._inboxes)


def inboxes_of(layer):
    """All that a layer keeps in this process."""
    return layer._inboxes[os.getpid()]


def stand_for_a_process(user):
    """Give a layer or manager a member of its own, by an option that equals no other and changes nothing."""

    class Unequal(str):
        __slots__ = ()
        __hash__ = str.__hash__

        def __eq__(self, other):
            return self is other

    user._bus._options["listen"] = Unequal(user._bus._options["listen"])
    return user


def member_of(layer):
    """The member that a layer uses in this process."""
    return layer._bus.member()


def close_manager(manager):
    """Leave the group, as the manager does at the program's exit."""
    manager._bus.close()


async def let_in(server, client):
    """Do what the server does when a new client asks for the main namespace."""
    await server._handle_eio_connect(client, {})
    await server._handle_connect(client, "/", None)


def record_packets(server, packets):
    """Have a Socket.IO server put what it would send to its clients into the queue `packets`."""

    def record(client, packet):
        packets.put_nowait((client, packet.data))

    async def record_async(client, packet):
        record(client, packet)

    server._send_eio_packet = record_async if server.is_asyncio_based() else record


def answer_all(server, text):
    """Have the clients of an asynchronous Socket.IO server acknowledge each event with `text`."""

    async def answer(client, packet):
        await server._handle_ack(client, "/", packet.id, [text])

    server._send_packet = answer


def run_exit_handler(layer):
    """Run the handler of `atexit` by which the member hands its jobs over before its bus closes."""
    member_of(layer)._withdraw()


def is_receiving(layer, channel):
    """Whether a layer has announced itself for a named channel."""
    return os.getpid() in layer._inboxes and layer._inboxes[os.getpid()].named.is_receiving(channel)


def count_receivers(layer, channel):
    """How many receivers of a named channel a layer knows, itself included."""
    return layer._inboxes[os.getpid()].named.count_receivers(channel, time.monotonic())


def count_held(layer):
    """How many jobs wait in a layer for a receiver."""
    return len(layer._inboxes[os.getpid()].named.held)


def lose_messages(user, topic=""):
    """Tell the bus of a layer or manager that messages of a topic, or of all, are lost, as a loss notice does."""

    async def announce():
        member.bus._table.announce_gap(topic, "planted")

    member = member_of(user)
    member.wait(announce)


def has_all_acknowledged(layer):
    """Whether another process is known to have all that a layer has sent."""

    async def look():
        return not member.outbox and member.bus._closing.is_all_acknowledged

    member = member_of(layer)
    return member.wait(look)


def links_seen_by(layer):
    """The members that were up when a layer last looked at its links."""
    return layer._inboxes[os.getpid()].named._up


def note_link(layer, member):
    """Let a layer remember that its link to `member` was up."""
    layer._inboxes[os.getpid()].named.note_links({member}, sees_all=False)


def doubt_all_workers(layer):
    """Let a layer act as if its links had broken since the last announcements."""
    named = inboxes_of(layer).named
    member_of(layer).post_office.act(lambda: named.note_links((), sees_all=True))


def beat(layer):
    """Let a layer repeat its announcement now."""
    member_of(layer).post_office.act(inboxes_of(layer).beat)


def forget_senders_without_a_trace(monkeypatch):
    """Plant a fault: a withdrawal no longer tells that the process may have seen the jobs of unlisted senders."""
    target = "causalcast.web.named_channels.NamedChannels._forget_sender"
    monkeypatch.setattr(target, lambda named, sender: named._seen.pop(sender))


def silence_receivers(monkeypatch):
    """Let no layer announce itself or ask any more."""
    monkeypatch.setattr("causalcast.web.named_channels.NamedChannels._announce", lambda *_, **__: None)


def bound_listeners(monkeypatch, messages):
    """Let the listener of a Socket.IO manager keep only so many unread messages."""
    monkeypatch.setattr("causalcast.web.socketio._ListenerQueue._most_messages", messages)
