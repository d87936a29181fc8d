"""This module hands the calls of other sites to the part that serves each: a home, a place, or a change of places."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from causalcast import CausalcastError
from causalcast.store.engine.coordination.departure import Departure
from causalcast.store.engine.remote import calls
from causalcast.store.engine.remote.calls import (
    AskHighest,
    AskHome,
    AskUses,
    CompareNote,
    Confirm,
    Execute,
    ReceiveKeys,
    Result,
    SiteCalls,
)
from causalcast.store.errors import ReplyError
from causalcast.store.resp import encode

if TYPE_CHECKING:
    from causalcast.store.engine.homes.parts import Homes
    from causalcast.store.engine.places.parts import Places

logger = logging.getLogger("causalcast")


class IncomingCalls:
    """Answers the calls that reach one site."""

    def __init__(self, name: str, calls: SiteCalls, homes: Homes, places: Places, departure: Departure) -> None:
        self._name = name
        self._calls = calls
        self._homes = homes
        self._exact_reads = homes.exact_reads
        self._key_uses = homes.key_uses
        self._place_serving = places.serving
        self._moving = places.moving
        self._departure = departure
        self.on_note: Callable[[str, CompareNote], None] = lambda _origin, _note: None
        """The function that takes a note, once all that the note has seen is applied."""

    async def answer(self, origin: str, data: bytes) -> bytes:
        """Return the reply to another site's call."""
        try:
            call = calls.decode_call(data)
            if isinstance(call.subject, Execute):
                result = await self._place_serving.serve(origin, call.cut, call.subject)
            elif isinstance(call.subject, AskHighest):
                return self._exact_reads.answer(call.subject.log)
            elif isinstance(call.subject, AskUses):
                return calls.encode(self._key_uses.report())
            elif isinstance(call.subject, CompareNote):
                await self._calls.reach(call.cut)
                self.on_note(origin, call.subject)
                return b""
            elif isinstance(call.subject, AskHome):
                await self._calls.reach(call.cut)
                await self._homes.called(origin, call.subject.forward)
                return b""
            else:
                if not isinstance(call.subject, ReceiveKeys):  # these depend on nothing, and must keep their order
                    await self._calls.reach(call.cut)
                is_refused = isinstance(call.subject, Confirm) and self._departure.is_leaving
                result = Result("it is leaving") if is_refused else await self._moving.answer(origin, call.subject)
            result.cut = self._calls.cut()
        except Exception as error:
            if not isinstance(error, CausalcastError):  # else the group has ended, or cannot write
                logger.error("a call of %s failed: %r (this is a defect)", origin, error)
            failure = f"ERR {self._name} has failed, and may have run the command; see its log"
            result = Result(replies=[encode(ReplyError(failure))])
        return calls.encode(result)
