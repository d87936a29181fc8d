"""This module builds `deploy/Containerfile` with buildah, and unpacks the image into a folder.

buildah gets a storage of its own, which is removed afterwards, so the machine's images are neither used nor changed.
"""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

import msgspec

from harness.processes import ROOT, RunError

DEPLOY: Final = ROOT / "deploy"
PULL_S: Final = 300


class Image(msgspec.Struct):
    """An unpacked image, and the settings that its containers get from it."""

    root: str
    base: str
    """What it was built on, in words."""
    user: str
    folder: str
    variables: dict[str, str]
    entrypoint: list[str]
    health_check: list[str]


def built_image(folder: Path) -> Image:
    """Return the image that `build` has left in `folder`. Raises `RunError` if there is none."""
    try:
        return msgspec.json.decode((folder / "image.json").read_bytes(), type=Image)
    except FileNotFoundError:
        raise RunError(f"{folder} has no image: leave out --built") from None


def build(folder: Path, *, on_stand_in: bool) -> None:
    """Build the image from the working tree into `folder`. Raises `RunError`.

    With `on_stand_in`, or if the base cannot be fetched, a minimal Debian 12 with conda-forge's Python
    takes the base's name.
    """
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    builder = _Builder(folder)
    (base,) = set(re.findall(r"(?m)^FROM (\S+)", (DEPLOY / "Containerfile").read_text()))
    try:
        if on_stand_in or not builder.pull(base):
            builder.make_stand_in(base)
            base = f"a stand-in for {base}"
        image = builder.build(base)
    finally:
        shutil.rmtree(folder / "storage", ignore_errors=True)
    (folder / "image.json").write_bytes(msgspec.json.encode(image))


class _Builder:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        storage = folder / "storage"
        self._buildah = ["buildah", "--storage-driver=vfs", f"--root={storage}/root", f"--runroot={storage}/run"]

    def pull(self, name: str) -> bool:
        try:
            self._run("timeout", str(PULL_S), *self._buildah, "pull", name)
        except RunError as error:
            print(f"{name} cannot be fetched, so a stand-in is made: {error}", flush=True)
            return False
        return True

    def make_stand_in(self, name: str) -> None:
        archive = self._folder / "base.tar"
        self._run("mmdebstrap", "--variant=minbase", "--include=ca-certificates", "bookworm", str(archive))
        container = self._run(*self._buildah, "from", "scratch")
        self._run(*self._buildah, "add", container, str(archive), "/")
        python = self._folder / "python"
        source = ["--override-channels", "--channel=conda-forge", f"python={re.findall(r'python:([\d.]+)', name)[0]}"]
        self._run("micromamba", "create", "--yes", f"--prefix={python}", "--relocate-prefix=/usr/local", *source)
        self._run(*self._buildah, "add", container, str(python), "/usr/local")
        self._run(*self._buildah, "config", "--env=PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", container)
        self._run(*self._buildah, "commit", "--rm", container, name)
        archive.unlink()
        shutil.rmtree(python)

    def build(self, base: str) -> Image:
        # Only Docker's format has a health check.
        options = ["--format=docker", "--isolation=chroot", "--pull-never", "--tag=causalcast-store"]
        if authorities := os.environ.get("PIP_CERT"):  # pip in the build must trust what pip outside it trusts
            options.append(f"--volume={authorities}:/run/authorities.pem:ro")
            (settings := self._folder / "pip.conf").write_text("[global]\ncert = /run/authorities.pem\n")
            options.append(f"--volume={settings}:/etc/pip.conf:ro")
        self._run(*self._buildah, "build", *options, f"--file={DEPLOY}/Containerfile", str(ROOT))
        description = json.loads(self._run(*self._buildah, "inspect", "--type=image", "causalcast-store"))
        config = description["Docker"]["config"]
        container = self._run(*self._buildah, "from", "--pull-never", "causalcast-store")
        root = Path(self._run(*self._buildah, "mount", container)).rename(self._folder / "root")
        for name in ("hosts", "resolv.conf"):  # an engine mounts its own files over these
            (root / "etc" / name).touch()
        return Image(
            root=str(root),
            base=base,
            user=config["User"],
            folder=config["WorkingDir"],
            variables=dict(each.split("=", 1) for each in config["Env"]),
            entrypoint=config["Entrypoint"],
            health_check=config["Healthcheck"]["Test"][1:],
        )

    def _run(self, *line: str) -> str:
        """Return the output of a command, which also goes into the log. Raises `RunError` if it fails."""
        log = self._folder / "build.log"
        with log.open("a") as errors:
            done = subprocess.run(line, stdout=subprocess.PIPE, stderr=errors, text=True, check=False)
            errors.write(done.stdout)
        if done.returncode:
            raise RunError(f"`{' '.join(line)}` has ended with {done.returncode}; see {log}")
        return done.stdout.strip()
