"""`import` and `export` reach servers whose certificates were made as the manual shows."""

import re
import subprocess

from harness.ports import free_port
from harness.processes import ROOT
from harness.store_sites import connect, redis_server
from tests.cli.in_process import invoke


def test_keys_go_both_ways_with_the_certificates_of_the_manual(cluster, tmp_path):
    folder = tmp_path / "a & b"
    folder.mkdir()
    recipe = re.search(r"(?s)### Making certificates.*?```sh(.*?)```", (ROOT / "docs/operate/security.md").read_text())
    subprocess.run(["sh", "-ec", recipe[1]], cwd=folder, check=True, capture_output=True)
    certificate, key, authority = (str(folder / name) for name in ("paris.pem", "paris.key", "authority.pem"))
    files = "--tls-certificate", certificate, "--tls-key", key, "--tls-authority", authority
    site = cluster.add("paris", *files)
    tls_port = free_port()
    tls = "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority
    ends = f"rediss://127.0.0.1:{tls_port}", "--port", str(site.port)
    with redis_server("--tls-port", str(tls_port), *tls) as port:
        connect(port).set("there", "1")
        site.client.set("here", "2")
        assert "by --tls-authority" in invoke("store", "import", *ends).stderr
        assert "give PEM files" in invoke("store", "import", *ends, "--tls-authority", key).stderr
        for direction in ("import", "export"):
            done = invoke("store", direction, *ends, *files)
            assert done.returncode == 0, done.stderr
        assert connect(port).mget("there", "here") == site.client.mget("there", "here") == [b"1", b"2"]
