"""The one object that homes and places have of this package."""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.remote.calls import SiteCalls
from causalcast.store.engine.remote.draining import Draining
from causalcast.store.engine.remote.requests import Requests
from causalcast.store.engine.remote.taking import Taking
from causalcast.store.engine.runner import CommandRunner

if TYPE_CHECKING:
    from causalcast.store.lua.runner import Scripts


class Remote:
    """The parts that build requests for other sites, carry the requests there, and count those under way."""

    def __init__(self, core: SiteCore, runner: CommandRunner, scripts: Scripts) -> None:
        self.scripts = scripts
        self.requests = Requests(core, scripts)
        self.calls = SiteCalls(core)
        self.draining = Draining()
        self.taking = Taking(core, runner, self.draining)
