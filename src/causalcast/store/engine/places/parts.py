"""The one object that the engine has of places."""

from collections.abc import Callable

from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.places.confirming import Confirming
from causalcast.store.engine.places.custody import Custody
from causalcast.store.engine.places.directory import PlaceDirectory
from causalcast.store.engine.places.duties import PlaceDuties
from causalcast.store.engine.places.forwarding import PlaceForwarding
from causalcast.store.engine.places.moving import Moving
from causalcast.store.engine.places.routing import PlaceRouter
from causalcast.store.engine.places.serving import PlaceServing
from causalcast.store.engine.remote.parts import Remote
from causalcast.store.engine.runner import CommandRunner


class Places:
    """Makes the parts of one site's places.

    The `directory` is older than the others, since the core asks it who may hear of a key. `home_patterns` returns the
    patterns that no place may overlap.
    """

    def __init__(
        self,
        core: SiteCore,
        runner: CommandRunner,
        directory: PlaceDirectory,
        remote: Remote,
        home_patterns: Callable[[], list[bytes]],
    ) -> None:
        self.directory = directory
        self.custody = Custody(core, directory, remote.calls, runner.atomic)
        self.duties = PlaceDuties(core, directory, self.custody)
        self.serving = PlaceServing(core, runner, remote)
        self.forwarding = PlaceForwarding(core, runner, directory, remote)
        self.confirming = Confirming(core, directory, self.forwarding)
        self.router = PlaceRouter(core, runner, directory, self.serving, self.forwarding)
        self.moving = Moving(core, directory, remote.calls, self.custody, self.router, runner.configure, home_patterns)
