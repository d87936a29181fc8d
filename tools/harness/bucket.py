"""A bucket on an S3 server of its own, on loopback. `tools/scripts/s3_programs.py` installs what it needs."""

import contextlib
import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from pyarrow import fs

from causalcast.support.waiting import SLOW_POLL_S, block_until
from harness.ports import free_ports
from harness.processes import ROOT, running

PROGRAMS: Final = ROOT / "build" / "s3"
NAME: Final = "bucket"
PATIENCE: Final = 120.0
"""Seconds for the server to start."""
_KEY: Final = "dummy"
_REGION: Final = "us-east-1"


class Bucket(NamedTuple):
    """The ways to the bucket. Each has the server's address and dummy keys, and no other source of credentials."""

    files: fs.S3FileSystem
    settings: dict[str, str]
    """For Spark, which also needs the jars in `PROGRAMS`."""
    environment: dict[str, str]
    """For pyarrow in another process."""


@contextlib.contextmanager
def bucket(folder: Path) -> Iterator[Bucket]:
    """Run SeaweedFS with its data in `folder`, and yield its one bucket."""
    folder.mkdir()
    identity = {"name": _KEY, "credentials": [{"accessKey": _KEY, "secretKey": _KEY}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    line = [
        *(str(PROGRAMS / "bin" / "weed"), "server", f"-dir={folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"),
        *("-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-volume.max=32"),
        *("-s3", f"-s3.config={folder / 's3.json'}", "-s3.port.iceberg=0"),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    endpoint = f"http://127.0.0.1:{ports['s3.port']}"
    # Even with keys, the client would ask the machine's metadata service for its defaults.
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    files = fs.S3FileSystem(
        access_key=_KEY, secret_key=_KEY, region=_REGION, endpoint_override=endpoint, allow_bucket_creation=True
    )

    def is_made() -> bool:
        with contextlib.suppress(OSError):
            files.create_dir(NAME)
            files.open_output_stream(f"{NAME}/ready").close()
            return True
        return False

    settings = {
        "endpoint": endpoint,
        "endpoint.region": _REGION,
        "path.style.access": "true",
        "access.key": _KEY,
        "secret.key": _KEY,
        "aws.credentials.provider": "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider",
        "input.stream.type": "classic",
    }
    environment = {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_REGION": _REGION,
        "AWS_ACCESS_KEY_ID": _KEY,
        "AWS_SECRET_ACCESS_KEY": _KEY,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": str(folder / "none"),
        "AWS_SHARED_CREDENTIALS_FILE": str(folder / "none"),
    }
    with (folder / "server.log").open("wb") as log, running(line, cwd=folder, stdout=log, stderr=log):
        if not block_until(is_made, every_s=SLOW_POLL_S, deadline=time.monotonic() + PATIENCE):
            raise RuntimeError(f"the S3 server did not start: see {log.name}")
        yield Bucket(files, {f"spark.hadoop.fs.s3a.{name}": value for name, value in settings.items()}, environment)
