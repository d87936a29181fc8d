"""A loss of power drops what was not synced, and nothing else."""

import subprocess
import sys

from harness.disk import Disk
from harness.processes import ROOT

WRITER = """
import mmap, os, sys
from pathlib import Path
from harness.disk import BOOT_ID, Disk, track_syncs

track_syncs(disk := Disk(Path(sys.argv[1])))
os.chdir(disk.folder)
with open("draft", "w+b", buffering=0) as file:
    file.write(b"synced")
    os.fsync(file)
    os.rename("draft", "renamed")
    mapped = mmap.mmap(file.fileno(), 0)
    mapped[:1] = b"S"
    os.fdatasync(file.fileno())
    mapped[1:2] = b"Y"
    file.write(b" and more")
Path("never synced").write_text("gone")
with open("earlier", "a") as file:
    file.write(" and more")
print(open(BOOT_ID).read(), end="")
"""


def test_a_loss_of_power_keeps_what_was_synced_or_restored(tmp_path):
    (backup := tmp_path / "backup").mkdir()
    (backup / "earlier").write_text("restored")
    disk = Disk(tmp_path / "disk")
    disk.restore(backup)
    boot_id = subprocess.check_output([sys.executable, "-c", WRITER, disk.folder], cwd=ROOT, text=True)
    assert boot_id == disk.boot_id.read_text()
    assert disk.lose_power() == 3
    found = {path.name: path.read_text() for path in disk.folder.iterdir()}
    assert found == {"renamed": "Synced", "never synced": "", "earlier": "restored"}
    assert boot_id != disk.boot_id.read_text()
    assert disk.lose_power() == 0
