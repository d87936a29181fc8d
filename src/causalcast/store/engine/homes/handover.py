"""This module moves homes on purpose: by a command, and before a site ends.

After a handover, a home with several sites stays with its new leader. A single-site home can be handed to any site, and
returns to its own site when that site next starts.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable
from typing import Final

from causalcast import CausalcastError
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.homes.terms import HomeTerms
from causalcast.store.engine.homes.witnesses import Witnesses
from causalcast.support.waiting import QUICK_POLL_S, poll_until

logger = logging.getLogger("causalcast")

RESIGN_S: Final = 5.0
"""The longest that homes delay the end of a site."""


class HomeHandover:
    """The handovers that one site begins."""

    def __init__(
        self, core: SiteCore, witnesses: Witnesses, directory: HomeDirectory, advance: Callable[[], None]
    ) -> None:
        self._sites = core.sites
        self._config = core.config
        self._name = core.name
        self._peers = core.peers
        self._writer = core.writer
        self._witnesses = witnesses
        self._directory = directory
        self._advance = advance

    async def move(self, terms: HomeTerms, successor: str, limit: float) -> bool:
        """Offer a home to a site, again in each new term.

        Returns whether that site has begun its own term by `limit`.
        """
        log = terms.log
        offered = None
        while not (terms.term and terms.term.site == successor):
            is_possible = successor in self._peers.reachable_names() and log.id in self._directory.logs
            if time.monotonic() >= limit or not is_possible:
                return False
            is_offer_due = offered != log.promised and log.promised.site != successor
            if is_offer_due and self._sites.has_room_to_remove():
                offered = log.promised
                with self._writer.step():
                    terms.offer(successor)
                    self._advance()
            await asyncio.sleep(QUICK_POLL_S)
        return True

    async def resign(self, say_ending: Callable[[], None]) -> None:
        """Hand this site's homes over, and take over none from now on. `say_ending` tells the other sites."""
        directory = self._directory
        limit = time.monotonic() + RESIGN_S
        directory.ending = True
        directory.admit_votes()
        with contextlib.suppress(CausalcastError):  # the group has ended
            if directory.table:
                with self._writer.step():
                    self._witnesses.end()
                    say_ending()
                    self._writer.close_batch()
            await asyncio.gather(*(self._hand_over(terms, limit) for terms in directory.current.values()))

    async def _hand_over(self, terms: HomeTerms, limit: float) -> None:
        """Hand a home to the first listed site that takes it, if this site has it. `limit` is a monotonic time."""
        log = terms.log
        me = self._name
        failover_s = self._config.failover_timeout / 1000
        await poll_until(
            lambda: not terms.asks or log.promised.site not in self._peers.reachable_names(),
            every_s=QUICK_POLL_S,
            deadline=time.monotonic() + failover_s,
        )
        if log.promised.site != me:
            return
        for successor in dict.fromkeys(
            (*terms.sites, *(sorted(self._peers.reachable_names()) if terms.single else ()))
        ):
            can_begin_term = terms.single or terms.is_majority(self._peers.reachable_names())
            if can_begin_term and successor != me and log.promised.site == me:
                await self.move(terms, successor, min(time.monotonic() + failover_s, limit))
        if log.promised.site == me:
            if len(self._peers.reachable_names()) > 1:
                logger.warning("no site has taken over the home of %s", self._directory.shown(log.id.home))
        else:
            # Its votes may be needed, and its last messages must leave.
            await poll_until(
                lambda: terms.term or log.promised.site not in self._peers.reachable_names(),
                every_s=QUICK_POLL_S,
                deadline=limit,
            )
