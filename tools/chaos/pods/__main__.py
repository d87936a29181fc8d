"""Build the image of deploy/ with buildah, and do the manual's tasks on it, as Compose and Kubernetes would run it.

No Docker engine and no kubelet take part. The containers have a network without a way out, and vanish with this
program. It needs Linux and root. The exit status is 1 if a trial has failed, and 2 if none could run.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

import redis

from chaos.pods.containers import Engine, make_bridge
from chaos.pods.image import Image, build, built_image
from chaos.pods.trials import TRIALS
from harness.processes import ROOT, RunError

PROGRAMS: Final = "buildah", "mmdebstrap", "micromamba", "bwrap", "ip", "nsenter", "unshare", "setpriv", "mosquitto_pub"
PACKAGES: Final = "buildah mmdebstrap bubblewrap iproute2 mosquitto-clients"
_ISOLATED: Final = "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"
"""Runs a program as process 1 of new namespaces. The kernel ends all its descendants with it."""


def play(name: str, image: Image, folder: Path) -> bool:
    """Run one trial, print its steps, and return whether it has passed. A failure leaves its logs in `folder`."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    trial = TRIALS[name]
    try:
        with contextlib.closing(Engine(image, folder, has_ipv6=trial.has_ipv6)) as engine:
            for step in trial.steps(engine):
                print(f"ok     {name}: {step}", flush=True)
    except (RunError, OSError, subprocess.SubprocessError, redis.RedisError) as error:
        print(f"FAILED {name}: {error}\n       logs: {folder}", flush=True)
        return False
    shutil.rmtree(folder)
    return True


def main() -> int:
    """Return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m chaos.pods", description=__doc__)
    parser.add_argument("--trial", action="append", choices=TRIALS, help="run only this one; repeatable")
    parser.add_argument("--stand-in", action="store_true", help="ask no registry for the base: use a minimal Debian 12")
    parser.add_argument("--built", action="store_true", help="use the image of the last run")
    parser.add_argument("--folder", type=Path, default=ROOT / "build" / "pods", help="for the image, and for logs")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if lacking := [*(["root"] if os.geteuid() else []), *(each for each in PROGRAMS if not shutil.which(each))]:
        parser.error(
            f"this needs {', '.join(lacking)}; on Debian, run `apt install {PACKAGES}`, and install micromamba"
        )
    folder = arguments.folder.resolve()
    try:
        if not arguments.built:
            print(f"building the image, which takes minutes; see {folder}/image/build.log", flush=True)
            build(folder / "image", on_stand_in=arguments.stand_in)
        image = built_image(folder / "image")
    except RunError as error:
        parser.error(str(error))
    if not arguments.isolated:
        line = [*_ISOLATED, sys.executable, "-m", "chaos.pods", *sys.argv[1:], "--built", "--isolated"]
        os.execvp(line[0], line)
    make_bridge()
    names = arguments.trial or list(TRIALS)
    passed = sum(play(name, image, folder / name) for name in names)
    print(f"{passed} of {len(names)} trials have passed, on {image.base}")
    return int(passed < len(names))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
