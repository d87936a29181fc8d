"""Store the journals that `stored/RELEASE` still lacks: `python -m tests.compat.record RELEASE`."""

import json
import sys
import tarfile
import tempfile
from pathlib import Path

from harness.releases import environment_of
from tests.compat import systems
from tests.compat.pairs import SCENES, pair, until_equal, write_together

HERE = Path(__file__).parent


def pack(folder, archive):
    with tarfile.open(archive, "w:xz") as files:
        for path in sorted(Path(folder).glob("*.journal*")):
            files.add(path, path.name)


def record_pair(scene, archive, environment):
    """The journals get a snapshot, deliveries and sends after it, and writes that the other member lacks."""
    with tempfile.TemporaryDirectory() as scratch, pair(scene, Path(scratch), environment) as members:
        paris, tokyo = members

        def end(member):
            (member.kill if scene.endswith("killed") else member.end)()

        for turn in (1, 2):
            paris.start()
            tokyo.start()
            write_together(members, turn)
            if turn == 1:
                paris.end()
                tokyo.end()
        end(tokyo)
        paris.write(3)
        expected = {"paris": paris.read(), "keepsakes": paris.keepsakes()}
        end(paris)
        tokyo.start()
        tokyo.write(3)
        expected["tokyo"] = tokyo.read()
        end(tokyo)
        pack(scratch, archive)
        paris.start()
        tokyo.start()
        until_equal(members)
        expected["merged"] = paris.read()["values"]
        assert expected["paris"]["values"] != expected["merged"] != expected["tokyo"]["values"]
        assert tokyo.redeem(expected["keepsakes"]) == expected["keepsakes"]
        return expected


def record_system(scene, archive, environment):
    with tempfile.TemporaryDirectory() as scratch:
        stored = systems.play(scene, Path(scratch), lambda members: members.write(), environment)
        pack(scratch, archive)
        return stored


def write(path, entries):
    lines = [f"{json.dumps(name)}: {json.dumps(entries[name], sort_keys=True)}" for name in sorted(entries)]
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main(release):
    environment = environment_of(release)
    for kind, scenes, record in (
        ("pairs", SCENES, record_pair),
        ("systems", systems.scenes_of(release), record_system),
    ):
        folder = HERE / "stored" / release / kind
        folder.mkdir(parents=True, exist_ok=True)
        for scene in scenes:
            if not (result := folder / f"{scene}.json").exists():
                write(result, record(scene, folder / f"{scene}.tar.xz", environment))


if __name__ == "__main__":
    main(*sys.argv[1:])
