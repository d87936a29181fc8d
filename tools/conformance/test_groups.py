"""Libraries on streams at two sites: taskiq and FastStream while a site is killed, and Socket.IO without a home."""

import contextlib
import itertools
import signal
import time
from operator import itemgetter

import pytest

from conformance.programs import Program
from harness.store_sites import Cluster, until

JOBS = 20


@pytest.mark.parametrize("home", [False, True], ids=["without a home", "with a home"])
@pytest.mark.parametrize("library", ["taskiq", "faststream"])
def test_the_surviving_site_runs_the_jobs_of_a_killed_one(library, home, tmp_path):
    def group():
        return paris.client.xinfo_groups(library)[0]

    def pending_for(consumers):
        return sum(
            each["pending"] for each in paris.client.xinfo_consumers(library, library) if each["name"] in consumers
        )

    options = ["--home-for=taskiq=paris", "--home=faststream=paris"] if home else []
    with Cluster(tmp_path, *options, one_way_s=0.01) as cluster, contextlib.ExitStack() as stack:
        paris, tokyo = cluster.add("paris"), cluster.add("tokyo")
        producers = [stack.enter_context(Program(tmp_path, library, "producer", each.port)) for each in cluster.sites]
        doomed, numbers, ran = (
            stack.enter_context(Program(tmp_path, library, "worker", tokyo.port)),
            itertools.count(),
            [],
        )
        until(lambda: paris.client.exists(library) and paris.client.xinfo_groups(library))
        for producer in producers * (JOBS // 2):
            assert float(producer.ask(next(numbers), 1))

        def stopped_with_jobs():
            doomed.process.send_signal(signal.SIGSTOP)
            cluster.converge()
            if group()["pending"]:
                return True
            doomed.process.send_signal(signal.SIGCONT)
            return not producers[0].ask(next(numbers), 1)

        until(stopped_with_jobs)
        abandoned = {each["name"] for each in paris.client.xinfo_consumers(library, library)}
        survivor = stack.enter_context(Program(tmp_path, library, "worker", paris.port))
        ran += doomed.jobs_run()
        tokyo.kill()
        doomed.process.kill()

        def all_claimed():
            ran.extend(survivor.jobs_run())
            if library == "taskiq" and not group()["lag"] and group()["pending"] == pending_for(abandoned):
                producers[0].ask(next(numbers), 1)  # it claims only after it has fetched something
            return not pending_for(abandoned)

        until(all_claimed)
        until(lambda: itemgetter("pending", "lag")(group()) == (0, 0))  # of one reply: a read turns lag into pending
        assert {*ran, *survivor.jobs_run()} == set(range(next(numbers)))
        tokyo.start()
        cluster.converge()
        assert tokyo.client.xinfo_groups(library) == [group()]
        assert "errorstat_CROSSHOME" not in paris.client.info("errorstats")


def test_socket_io_loses_no_broadcast_on_a_stream_without_a_home(tmp_path):
    with Cluster(tmp_path, one_way_s=0.03) as cluster:
        ports = [cluster.add(name).port for name in ("paris", "tokyo")]
        with Program(tmp_path, "sockets", "streams", *ports) as servers:
            until(lambda: servers.ask() == "2 2")
            for _ in range(100):
                servers.ask("broadcast")
                time.sleep(0.005)  # so that entries cross on the link
            until(lambda: servers.ask("count") == "200 200")
