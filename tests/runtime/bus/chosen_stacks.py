"""A `Scene` on a few stacks, for a rule of the bus that does not depend on the protocol."""

import asyncio

import pytest

from causalcast.testing import Cluster
from tests.runtime.contract.scene import Scene


def on(*stacks):
    """Make a test of a coroutine that takes a `Scene`. The scene also has a `MonkeyPatch` as `patch`."""

    def decorate(story):
        @pytest.mark.parametrize("stack", stacks)
        def test(stack, tmp_path, limits, caplog):
            async def main():
                try:
                    await story(scene)
                finally:
                    for task in scene.tasks:
                        task.cancel()
                    await asyncio.gather(*(bus.close(0) for bus in scene.groups.values()))

            with Cluster(1) as cluster, pytest.MonkeyPatch.context() as patch:
                scene = Scene(stack, tmp_path, cluster.network, limits, caplog)
                scene.patch = patch
                cluster.run(main(), 5000)

        test.__doc__ = story.__doc__
        return test

    return decorate
