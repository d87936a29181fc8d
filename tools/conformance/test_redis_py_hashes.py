"""redis-py's own tests of hashes pass, also those that it keeps for Redis 8. `conformance.redis_py` runs neither."""

import re
import subprocess
import sys

import pytest

from conformance.redis_py import fetch
from harness.store_sites import Cluster

AS_REDIS_8 = """
import sys, pytest

class Newer:
    def pytest_collectstart(self):
        sys.modules["tests.conftest"].REDIS_INFO["version"] = "8.0.0"

sys.exit(pytest.main(sys.argv[1:], [Newer()]))
"""


@pytest.mark.parametrize("protocol", ["2", "3"])
def test_all_pass(protocol, tmp_path):
    with Cluster(tmp_path, direct=True) as cluster:
        url = f"redis://127.0.0.1:{cluster.add('judged', '--durability', 'interval').port}/0"
        line = [sys.executable, "-c", AS_REDIS_8, "tests/test_hash.py", "-q", "--tb=short", "--timeout=60"]
        line += ["--redis-url", url, "--redis-mod-url", url, "--protocol", protocol]
        done = subprocess.run(line, cwd=fetch(), capture_output=True, text=True, check=False)
    print(done.stdout.splitlines()[-1])
    assert re.match(r"\d+ passed(, \d+ warnings?)? in", done.stdout.splitlines()[-1]), done.stdout
