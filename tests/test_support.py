"""The clock and the limits that other tests rely on."""

import asyncio
import re
import time
from pathlib import Path

import pytest

from causalcast.protocols.locamu import locamu
from causalcast.runtime import limits as runtime_limits
from causalcast.runtime.hosts.tcb import bootstrap
from causalcast.runtime.journal import writer
from causalcast.runtime.journal.disk import DiskWorker, finished
from tests import clock
from tests.repeat import extreme


def test_the_clock_jumps_over_a_sleep_and_ignores_a_stall():
    async def main():
        began = time.monotonic()
        await asyncio.sleep(86_400)
        time.sleep(0.05)
        return time.monotonic() - began

    assert clock.run(main()) == pytest.approx(86_400, abs=0.01)


def test_the_clock_does_not_jump_over_the_job_of_a_thread():
    async def main():
        worker = DiskWorker("test")
        async with asyncio.timeout(10):
            await asyncio.to_thread(time.sleep, 0.03)
            await finished(worker.submit(lambda: time.sleep(0.03)))
        worker.stop()

    clock.run(main())


def test_the_clock_does_not_jump_over_bytes_under_way():
    async def echo(reader, writer):
        writer.write(await reader.read())
        writer.close()

    async def main():
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server, asyncio.timeout(10):
            for size in (*[1] * 50, 2**24):
                reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
                writer.write(bytes(size))
                writer.write_eof()
                assert len(await reader.read()) == size
                writer.close()

    clock.run(main())


def test_a_limit_is_set_where_it_is_imported_and_not_where_its_name_means_another(limits):
    limits(JOIN_S=0.25)
    assert runtime_limits.JOIN_S == bootstrap.JOIN_S == 0.25
    limits(writer, KEPT_BYTES=0)
    assert writer.KEPT_BYTES == 0 != locamu.KEPT_BYTES
    for name in ("KEPT_BYTES", "NO_SUCH_LIMIT"):
        with pytest.raises(LookupError, match=name):
            limits(**{name: 1})


def test_repeated_runs_have_short_waits_then_long_ones_then_both():
    short, long, both = ({round(extreme(run)(0.5, 1.5), 1) for _ in range(200)} for run in range(3))
    assert (short, long, both) == ({0.5}, {1.5}, {0.5, 1.5})


def test_no_test_imports_a_file_of_tests():
    imports = re.compile(r"^\s*(from|import) tests\S*(\.| import .*\b)test_", re.MULTILINE)
    assert [str(file) for file in Path(__file__).parent.rglob("*.py") if imports.search(file.read_text("utf-8"))] == []
