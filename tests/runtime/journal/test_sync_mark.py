"""A journal that has lost synced records is refused, and one whose last write is torn is not."""

import asyncio
import random
import shutil

import pytest

from causalcast.runtime.journal import tail as tail_module
from causalcast.runtime.journal.inputs import BroadcastInput
from causalcast.runtime.journal.journal import Journal, JournalError, JournalOwner, owner_of

pytestmark = pytest.mark.usefixtures("_quick")
OWNER = JournalOwner("g", "a", ("a",), "tcb", 2**20)
SYNCED = 20
both_boots = pytest.mark.parametrize("has_rebooted", [False, True])


def crashed(folder, *, snapshot):
    """Return the files of a killed member that has synced `SYNCED` inputs, and written one more."""

    async def main():
        journal = Journal(folder / "live", OWNER, "every-message")
        for number in range(SYNCED):
            journal.write_ahead(BroadcastInput(b"synced %02d" % number, "", number))
            if snapshot and number == SYNCED // 2:
                journal.replace(b"state")
            await journal.durable()
        journal.write_ahead(BroadcastInput(b"unsynced", "", SYNCED))
        files = {each.name.replace("live", "j"): bytearray(each.read_bytes()) for each in folder.iterdir()}
        (folder / "live-tail").rename(folder / "j-tail")  # it must keep its inode
        await journal.aclose()
        return files

    return asyncio.run(main())


def start(folder, files, monkeypatch, has_rebooted):
    if has_rebooted:
        monkeypatch.setattr(tail_module, "boot_id", lambda: 1)
    for name, data in files.items():
        (folder / name).write_bytes(data)
    journal = Journal(folder / "j", OWNER, "every-message")
    journal.close()
    return journal


def length_field(tail, payload):
    """Return the offset of the length of the record that has `payload`."""
    end = tail.index(payload)
    return next(at for at in range(end // 8 * 8, 0, -8) if 0 < int.from_bytes(tail[at : at + 8], "little") < 256)


@both_boots
@pytest.mark.parametrize("number", [0, 7, SYNCED - 1])
@pytest.mark.parametrize("size", [8, 512])
def test_zeros_among_the_synced_records_are_refused_at_every_start(tmp_path, monkeypatch, has_rebooted, number, size):
    files = crashed(tmp_path, snapshot=False)
    at = length_field(files["j-tail"], b"synced %02d" % number)
    files["j-tail"][at : at + size] = bytes(size)
    with pytest.raises(JournalError, match="has lost records that were on the disk"):
        start(tmp_path, files, monkeypatch, has_rebooted)
    assert owner_of(tmp_path / "j") == OWNER
    with pytest.raises(JournalError, match="has lost records that were on the disk"):
        start(tmp_path, {}, monkeypatch, has_rebooted)


@both_boots
@pytest.mark.parametrize("seed", range(4))
def test_damage_in_the_write_ahead_log_is_refused(tmp_path, monkeypatch, has_rebooted, seed):
    files = crashed(tmp_path, snapshot=True)
    files["j-wal"][random.Random(seed).randrange(len(files["j-wal"]))] ^= 1
    with pytest.raises(JournalError, match="is damaged"):
        start(tmp_path, files, monkeypatch, has_rebooted)


@both_boots
@pytest.mark.parametrize("mark", ["intact", "torn", "missing"])
def test_a_torn_last_write_is_tolerated(tmp_path, monkeypatch, has_rebooted, mark):
    files = crashed(tmp_path, snapshot=False)
    at = length_field(files["j-tail"], b"unsynced")
    files["j-tail"][at : at + 8] = bytes(8)
    files["j-lock"] = {"intact": files["j-lock"], "torn": files["j-lock"][:-1] + b"??", "missing": b""}[mark]
    assert len(start(tmp_path, files, monkeypatch, has_rebooted).log) == SYNCED
    assert not (tmp_path / "j-lock").exists()


def test_a_copy_of_a_running_member_opens_although_its_mark_is_ahead(tmp_path, monkeypatch):
    files = crashed(tmp_path, snapshot=False)
    at = length_field(files["j-tail"], b"synced 07")
    files["j-tail"][at : at + 2048] = bytes(2048)
    copy = shutil.copytree(tmp_path, tmp_path / "copy")
    assert len(start(copy, files, monkeypatch, has_rebooted=False).log) == 7
