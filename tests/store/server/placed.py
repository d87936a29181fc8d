"""Whole sites with keys that only some hold."""

from causalcast.store.data.operations import Place
from tests import clock
from tests.store.server.nearby import run

THREE = ("paris", "london", "tokyo")
EU = Place(b"eu:*", ("paris", "london"))
STRICT_EU = Place(b"eu:*", ("paris", "london"), strict=True)


def placed(folder, scenario, names=THREE, places=(EU,), **settings):
    """Run `scenario(sites, *connections)` once every listed site has its keys."""

    async def begin(sites):
        await whole(sites)
        await scenario(sites, *[await sites.dial(name) for name in names])

    run(folder, begin, names, places=places, **settings)


async def whole(sites):
    def is_whole(name):
        figures = sites.engine(name).places.duties.causal_fields()
        return sites.servers[name].ready and not figures["places_incomplete"] + figures["places_changing"]

    await clock.until(lambda: all(map(is_whole, sites.servers)), 100)
