"""The requests by which a multicast's recipient gets a missing payload, or learns that it is lost (*void*).

The recipient sends every member a `Want` with the payloads that it lacks. All members answer the first payload, and one
member the rest too. A member keeps the latest `Want` of each other member, and answers again when that payload comes or
the members change, so no timer is needed.

A member *denies* a payload only once its origin has gone and no eviction is under way, and names the members that it
knows then. A payload is void when all other members have denied it and named the asker's own members: none of these had
the payload, and none accepts it from anybody else. Source: ours; van der Linde et al. 2020 show the loss.

Two members behind NAT have no link, and never get each other's denials. But a message is void for all its recipients or
for none. So a recipient that has found it void says so, which counts as a denial by every member.
"""

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from causalcast.model import ProcessId, RawDot
from causalcast.protocols.port import Port
from causalcast.protocols.tcb.delivery.repair import SUPPLY_WEIGHT
from causalcast.protocols.tcb.multicast.payloads import Payloads
from causalcast.protocols.tcb.state.members import MemberTable
from causalcast.protocols.tcb.wire.messages import Copied, Have, PayloadId, Want

WANTED_AT_ONCE: Final = 4096
"""The most queued events that are scanned for missing payloads to build one request (`Want`)."""


class WantsState(msgspec.Struct, array_like=True):
    """The state of the requests for missing multicast payloads, which a snapshot stores unchanged."""

    standing: dict[str, Want] = {}
    """Each member's latest request for payloads (`Want`), until that member has been sent the first payload in it."""
    number: int = 0
    """The sequence number of this process's latest request for payloads (`Want`)."""
    first: PayloadId | None = None
    """The id of the missing multicast payload that blocks delivery at this process."""
    asked: list[str] = []
    """The members that have been asked for the payload that this process awaits (`first`)."""
    source: str = ""
    """The member that last supplied a missing payload. It is asked for all missing payloads, others for only one."""
    denials: dict[PayloadId, dict[str, list[tuple[str, ...]]]] = {}
    """For each missing payload and each member that reported lacking it, the membership views in these reports."""


class Wants:
    """Requests missing multicast payloads from other members, and answers their requests."""

    __slots__ = ("_members", "_payloads", "_port", "_was_voided", "state")

    def __init__(
        self, port: Port, members: MemberTable, payloads: Payloads, was_voided: Callable[[RawDot], bool]
    ) -> None:
        self._port = port
        self._members = members
        self._payloads = payloads
        self._was_voided = was_voided
        self.state = WantsState()

    def _present(self) -> tuple[ProcessId, ...]:
        """Return all members including this process, or an empty tuple while an eviction is under way."""
        members = self._members
        return () if members.evicting else tuple(sorted((members.name, *members.present())))

    # ------------------------------------------------------------------ the member that lacks a payload

    def ask(self, wanted: PayloadId, lacking: Callable[[], tuple[PayloadId, ...]]) -> None:
        """Request the payload `wanted`, the first of `lacking()`, from every member that has not been asked for it."""
        members = self._members
        state = self.state
        if state.first != wanted:
            state.first = wanted
            state.asked = []
        names = [name for name in members.present() if members.listens_to(name) and name not in state.asked]
        if names:
            state.number += 1
            state.asked += names
            missing = lacking()
            source = state.source if members.listens_to(state.source) else wanted[0]
            for name in names:
                self._port.send([name], Want(state.number, missing, name == source))

    def denied(self, name: ProcessId, wanted: PayloadId, members: tuple[ProcessId, ...]) -> None:
        """Record that `name` has reported lacking the payload `wanted`, while its membership view was `members`."""
        known = self.state.denials.setdefault(wanted, {}).setdefault(name, [])
        if members not in known:
            known.append(members)

    def is_void(self, wanted: PayloadId) -> bool:
        """Whether the payload `wanted` is permanently lost: no member has it or can obtain it."""
        return not self._members.evicting and not any(self.yet_to_deny(wanted))

    def yet_to_deny(self, wanted: PayloadId) -> Iterator[ProcessId]:
        """Yield the other members that have not reported lacking the payload `wanted`; none during an eviction."""
        present = self._present()
        denials = self.state.denials.get(wanted, {})
        me = self._members.name
        return (name for name in present if name != me and present not in denials.get(name, ()))

    def forget(self, wanted: PayloadId) -> None:
        """Stop waiting for the payload `wanted`, which has arrived or is permanently lost."""
        self.state.denials.pop(wanted, None)
        if self.state.first == wanted:
            self.state.first = None
            self.state.asked = []

    # ------------------------------------------------------------------ the members that may have the payload

    def receive(self, name: ProcessId, want: Want) -> None:
        """Store and answer the payload request of `name`, whose join may not be delivered here yet."""
        standing = self.state.standing
        if want.payloads and (name not in standing or standing[name].number < want.number):
            standing[name] = want
            self._answer(name, want)

    def came(self, wanted: PayloadId) -> None:
        """Answer the members that wait for the payload `wanted`, which has just arrived or been found to be lost."""
        for name, want in list(self.state.standing.items()):
            if want.payloads[0] == wanted:
                self._answer(name, want)

    def voided(self, wanted: PayloadId) -> None:
        """Answer the members that wait for the payload `wanted`, which this process has just found to be lost."""
        self.came(wanted)

    def members_changed(self) -> None:
        """Answer every open payload request again after a membership change, which invalidates negative answers."""
        for name, want in list(self.state.standing.items()):
            if name in self._members.gone:
                del self.state.standing[name]
            else:
                self._answer(name, want)

    def _answer(self, name: ProcessId, want: Want) -> None:
        members = self._members
        present = self._present()
        if not members.listens_to(name):
            return
        found: list[Copied] = []
        denied: list[PayloadId] = []
        room = SUPPLY_WEIGHT
        for wanted in want.payloads:
            may_send = room > 0 and (want.all or wanted == want.payloads[0])
            may_deny = present and wanted[0] not in present
            payload = self._payloads.get(wanted) if may_send or may_deny else None
            if payload is None and may_deny:
                denied.append(wanted)
            elif payload is not None and may_send:
                found.append((*wanted[:2], payload))
                room -= len(payload)
        if found and found[0][:2] == want.payloads[0][:2]:
            del self.state.standing[name]
        if found or denied:
            void = tuple(wanted for wanted in denied if self._was_voided(wanted[:2]))
            self._port.send([name], Have(tuple(found), tuple(denied), present, void))
