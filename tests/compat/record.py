"""Store a release's surface and journals in `stored/RELEASE`: `python -m tests.compat.record RELEASE`."""

import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from harness.releases import environment_of
from tests.compat.pairs import SCENES, pair, store_surface, until_equal, write_together

HERE = Path(__file__).parent


def record_scene(scene, archive, environment):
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
        with tarfile.open(archive, "w:xz") as files:
            for path in sorted(Path(scratch).glob("*.journal*")):
                files.add(path, path.name)
        paris.start()
        tokyo.start()
        until_equal(members)
        expected["merged"] = paris.read()["values"]
        assert expected["paris"]["values"] != expected["merged"] != expected["tokyo"]["values"]
        assert tokyo.redeem(expected["keepsakes"]) == expected["keepsakes"]
        return expected


def record_surface(environment):
    surface = json.loads(subprocess.check_output([sys.executable, HERE / "surface.py"], env=environment))
    with tempfile.TemporaryDirectory() as scratch, pair("store-closed", Path(scratch), environment) as (site, _):
        site.start()
        return surface | store_surface(site)


def write(path, entries):
    lines = [f"{json.dumps(name)}: {json.dumps(entries[name], sort_keys=True)}" for name in sorted(entries)]
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main(release):
    folder = HERE / "stored" / release
    environment = environment_of(release)
    (folder / "pairs").mkdir(parents=True)
    write(folder / "surface.json", record_surface(environment))
    for scene in SCENES:
        write(
            folder / "pairs" / f"{scene}.json", record_scene(scene, folder / "pairs" / f"{scene}.tar.xz", environment)
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
