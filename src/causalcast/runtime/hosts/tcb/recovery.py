"""This module recovers a TCB member from its journal, and passes what an ended incarnation knows to the next.

`DurableHost` restores the process and repeats the inputs. This module adds the lifecycle, the links and the rows, and
the rules by which earlier releases wrote their inputs. The host calls it during a replay, and the launcher before and
after.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from causalcast.model import (
    CausalcastError,
    Delivered,
    Event,
    Lost,
    MembershipChanged,
    Message,
)
from causalcast.protocols.releases import CURRENT, Release
from causalcast.runtime.hosts.state import State
from causalcast.runtime.hosts.tcb import lost
from causalcast.runtime.journal import inputs
from causalcast.runtime.journal.earlier.inputs import GivenStates
from causalcast.runtime.journal.journal import JournalError
from causalcast.runtime.journal.lifecycle import WAS_EVICTED, RejoinState
from causalcast.runtime.journal.snapshot import HostState, RecoveredSteps, SentMessage
from causalcast.runtime.journal.threads import in_thread

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost

type Step = tuple[int, SentMessage | Event | None] | None
"""The time of a replayed input and its step in the trace, or `None` if the trace has no step for it."""


class HostRecovery:
    """The recovery of one host. It runs before the host listens, and so may change the protocol without an input."""

    def __init__(self, host: TCBHost) -> None:
        self._host = host
        self._given = GivenStates()

    async def read_rows(self) -> None:
        """Load the rows of the journal's snapshot in another thread.

        Call this before `recover`. Raises `JournalError`.
        """
        host = self._host
        if host.is_atomic and (recorder := host.storage.recorder) is not None:
            await in_thread(partial(host.table.load_snapshot, recorder.journal))

    def restore(self, state: HostState) -> None:
        """Restore the backlog and the links from a snapshot, after the host has restored the lifecycle."""
        host = self._host
        moving = state.moving
        assert moving is not None
        host.pages.restore(moving.pages)
        host.mesh.assume(host.name, host.membership.lifecycle.group_id)
        host.mesh.restore(moving.book, moving.gone, moving.fragments, state.links, state.frames)
        for name, address in moving.last_seen_at.items():
            host.mesh.names.saw(host.mesh.address_of(name), address)

    def repeat(
        self, entry: inputs.AnyInput, writer: Release, repeat_plainly: Callable[[inputs.AnyInput], Step]
    ) -> Step:
        """Replay an input by the rules of the release `writer`. `repeat_plainly` is the base class's replay."""
        host = self._host
        protocol = host.protocol
        protocol.follow_rules_of(writer)
        protocol.pace_repair(on=writer >= (0, 3))
        if isinstance(entry, inputs.MulticastInput):
            return self._repeat_multicast(entry)
        if isinstance(entry, inputs.Taken):
            protocol.delay_joiners()
            if isinstance(event := host.inbox.queue[0], MembershipChanged) and host.name in event.joined:
                host.membership.lifecycle.enter()
        elif isinstance(entry, inputs.Recovered):
            protocol.begin_run(entry.time_ns)
            protocol.delay_joiners(on=host.membership.lifecycle.entered)
            if not host.membership.lifecycle.entered:
                # A member that has not finished joining has no trace yet, so the replayed input adds nothing to one.
                return None
        return repeat_plainly(entry)

    def _repeat_multicast(self, entry: inputs.MulticastInput) -> tuple[int, SentMessage] | None:
        host = self._host
        payload = entry.payload
        topic = entry.topic
        multicast = host.protocol.multicast
        try:
            tag = multicast.send(payload, topic, entry.to, entry.sealed)
        except CausalcastError:
            # A multicast that the protocol refused before the restart is refused again in the journal's replay.
            return None
        if host.storage.undone is not None and multicast.is_mine(topic, entry.to):
            host.storage.undone.append(Delivered(Message(payload, tag, topic)))
        return entry.time_ns, host.sent(tag, topic, b"")._replace(payload_bytes=len(payload))

    def give_as_first_release(self, state: bytes | None) -> None:
        """Replay a `give_state` result from a journal of 0.1.0, which sent the state inside the protocol."""
        self._given.add(state)
        self._host.protocol.send_state_from(lambda: self._given.take(self._host.name))

    def complete(self, past: RecoveredSteps | None) -> RecoveredSteps | None:
        """Ready the protocol and links after a journal replay; return the steps to trace. Raises `JournalError`."""
        host = self._host
        protocol = host.protocol
        lifecycle = host.membership.lifecycle
        assert host.storage.recorder is not None
        host.table.split(protocol.multicast.holders.roles)
        if lifecycle.entered and not lifecycle.ended_as and lifecycle.applies != host.is_atomic:
            path = host.storage.recorder.journal.path
            raise JournalError(
                f"the journal {path} was written {'with' if lifecycle.applies else 'without'} "
                "apply=, so the "
                "state would lack messages; open it as before, or remove it to join afresh; it is left as it is"
            )
        protocol.follow_rules_of(CURRENT)
        if past is not None:
            protocol.begin_run(past.steps[-1][0])
        host.mesh.finish_replay()
        protocol.pace_repair(on=True)
        protocol.delay_joiners()
        return past if lifecycle.entered else None

    # ------------------------------------------------------------------ an incarnation that cannot go on

    @property
    def needs_new_incarnation(self) -> bool:
        """Whether the journal's incarnation has ended or failed to join, and has no events left to redeliver."""
        host = self._host
        lifecycle = host.membership.lifecycle
        if not lifecycle.entered:
            return lifecycle.begun or bool(lifecycle.identity)
        if not lifecycle.ended_as:
            return False
        must_redeliver = host.settings.redeliver and lifecycle.ended_as == WAS_EVICTED
        owed = (*(host.storage.undone or ()), *host.inbox.queue) if must_redeliver else ()
        return not any(isinstance(event, Delivered | Lost) for event in owed)

    async def prepare_rejoin(self) -> RejoinState | None:
        """Return what the next incarnation needs to rejoin, or `None` if this incarnation continues after all.

        An evicted member first looks for a member whose state it can copy, see `rejoin`. Raises `OSError` and
        `JoinError`.
        """
        host = self._host
        lifecycle = host.membership.lifecycle
        if not lifecycle.entered:
            return lifecycle.rejoin_state
        if lifecycle.ended_as == WAS_EVICTED:
            await host.listen()
            return await host.rejoin.prepare()
        contacts = tuple(filter(None, map(host.mesh.address_of, host.protocol.present())))
        # List unconfirmed messages even after a leave, because a leaving member waits only for a limited time for the
        # others to consume its last messages.
        rejoin_state = lost.with_unconfirmed(lifecycle.rejoin_state, host.protocol, host.name, None, outdated=False)
        return replace(rejoin_state, contacts=contacts, donor=None)

    def offer_state(self, rejoin_state: RejoinState) -> None:
        """Offer this closed former member's state to the application's `set_aside`, before it is discarded."""
        host = self._host
        if host.settings.store.set_aside is not None and host.membership.lifecycle.entered:
            host.table.stop_tracking()
            inherited = len(host.membership.lifecycle.rejoin_state.unconfirmed)
            host.settings.store.set_aside(host.name, State(host.table), rejoin_state.unconfirmed[inherited:])
