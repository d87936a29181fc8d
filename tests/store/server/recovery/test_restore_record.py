"""A restored site restarts with the same settings, and a restore of anything else into its journal is refused."""

import shutil
import subprocess

import pytest

from causalcast.store.errors import StoreError
from causalcast.store.migration.sources import KeySelection
from causalcast.store.server.recovery import restore_record
from causalcast.store.server.recovery.restore_record import RestoreRecord, end_record, publish_backup, record_file
from causalcast.store.server.recovery.restoring import must_restore
from harness.processes import RunError
from harness.store_sites import Cluster

ALL = KeySelection()


@pytest.fixture
def restored(tmp_path):
    """A journal, and the file from which it was restored."""
    journal, file = tmp_path / "journal", tmp_path / "dump.rdb"
    journal.touch()
    file.write_bytes(b"monday")
    record_file(journal).write_bytes(RestoreRecord.of([file], ALL).encoded())
    return journal, file


def is_refused(journal, files, chosen=ALL):
    try:
        return must_restore(journal, files, chosen) and "is restored again"
    except StoreError as error:
        return "holds one" in str(error)


def test_only_the_same_files_and_keys_count_as_the_same_restore(restored, tmp_path):
    journal, file = restored
    copy = shutil.copy(file, tmp_path / "copy.rdb")
    assert [is_refused(journal, [each]) for each in (file, copy, tmp_path / "missing.rdb")] == [False, False, True]
    assert is_refused(journal, [file, copy]) is True
    assert is_refused(journal, [file], KeySelection(1)) is True
    file.write_bytes(b"tuesday")
    assert is_refused(journal, [file]) is True
    file.unlink()
    assert is_refused(journal, [file]) is False


def test_the_record_of_a_removed_journal_does_not_speak_for_the_next(restored):
    journal, file = restored
    journal.unlink()
    assert not must_restore(journal, [], ALL)
    journal.touch()
    assert is_refused(journal, [file]) is True


def test_a_repeated_option_warns_and_after_the_end_of_the_record_the_own_backup_is_refused(restored, caplog):
    journal, file = restored
    assert not must_restore(journal, [file], ALL)
    assert [(each.levelname, "were not replaced" in each.message) for each in caplog.records] == [("WARNING", True)]
    end_record(journal)
    assert is_refused(journal, [file]) is True
    publish_backup(journal, file, [b"last night"], 1)
    assert is_refused(journal, [file]) is True


def test_the_newest_backup_may_replace_the_file_whenever_the_site_crashes(restored, monkeypatch):
    journal, file = restored
    publish = restore_record.publish
    verdicts = []

    def publish_and_restart(*arguments):
        publish(*arguments)
        verdicts.append(is_refused(journal, [file]))

    monkeypatch.setattr(restore_record, "publish", publish_and_restart)
    for day in (b"tuesday", b"friday"):
        publish_backup(journal, file, [day], 1)
    assert verdicts == [False] * 6
    file.write_bytes(b"tuesday")
    assert is_refused(journal, [file]) is True


def test_a_site_that_was_restored_from_its_dump_file_restarts_with_its_later_writes(tmp_path):
    with Cluster(tmp_path, direct=True) as cluster:
        old = cluster.add("old")
        old.client.set("count", 1)
        old.client.save()
        old.kill()
        cluster.sites.clear()
        site = cluster.add("new", "--restore=dump.rdb")
        for count in (2, 3):
            assert site.client.incr("count") == count
            site.client.save()
            site.kill()
            site.start()
        site.kill()
        (tmp_path / "dump.rdb").write_bytes(b"another backup")
        with pytest.raises(RunError, match=r"new\.journal holds one"):
            site.start()


def test_only_a_site_that_has_run_without_the_option_ends_the_record(tmp_path):
    with Cluster(tmp_path, direct=True) as cluster:
        old = cluster.add("old")
        old.client.save()
        old.kill()
        cluster.sites.clear()
        site = cluster.add("new", "--restore=dump.rdb")
        with_option = site.line
        without_option = [word for word in site.line if word != "--restore=dump.rdb"]
        beside = subprocess.run(without_option, cwd=site.folder, env=site.environment, capture_output=True, check=False)
        assert beside.returncode == 2
        for line in (with_option, without_option):
            site.kill()
            site.line = line
            site.start()
        site.kill()
        site.line = with_option
        with pytest.raises(RunError, match=r"new\.journal holds one"):
            site.start()
