"""The folder of a machine's workers: its slots, its name, its locks, and the rights that its files get."""

import errno
import os
import shutil
import stat
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from causalcast import JournalError
from causalcast.runtime.bus import shared_slots
from causalcast.runtime.bus.shared_slots import SharedSlots
from causalcast.runtime.descriptors import close_lock, try_lock

OWNER, GROUP, OTHER = 61001, 61002, 61003
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to other users")


@pytest.fixture
def held():
    """A list for the slots of a test, which are released at its end."""
    yield (slots := [])
    for slot in slots:
        slot.release()


@pytest.fixture
def slots(tmp_path):
    """The slots of a folder in which everyone may write."""
    tmp_path.chmod(0o777)
    return opened(tmp_path)


@pytest.fixture
def pauses(monkeypatch):
    monkeypatch.setattr(time, "sleep", (pauses := []).append)
    return pauses


def opened(folder):
    slots = SharedSlots(folder, "one:740{}".format)
    close_lock(slots.try_turn())
    return slots


@contextmanager
def locked(path):
    lock = try_lock(path)
    assert lock is not None
    try:
        yield
    finally:
        close_lock(lock)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def owners_of(path):
    return path.stat().st_uid, path.stat().st_gid


def unshared(slots):
    return [path.name for path in (slots.folder, *slots.folder.rglob("*")) if mode_of(path) & 0o666 != 0o666]


def refuse(monkeypatch, owner, function, *names):
    """Have a function refuse the files with these names, as it does those of another user."""
    real = getattr(owner, function)

    def refusing(path, *arguments, **named):
        if Path(path).name in names:
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return real(path, *arguments, **named)

    monkeypatch.setattr(owner, function, refusing)


# ---------------------------------------------------------------------- errors


def test_an_error_names_the_folder_and_keeps_its_number_and_an_explained_one_stays_as_it_is(slots, tmp_path):
    with pytest.raises(OSError, match="cannot use the directory") as raised, slots.explaining_errors():
        raise OSError(errno.ENOSPC, "No space left")
    assert raised.value.errno == errno.ENOSPC
    assert str(tmp_path) in str(raised.value)
    with pytest.raises(JournalError, match=r"^damaged$"), slots.explaining_errors():
        raise JournalError("damaged")


def test_without_a_free_slot_the_error_says_whether_all_are_taken_or_belong_to_others(slots, held, limits, monkeypatch):
    limits(shared_slots, MAX_SLOTS=3, alone=True)
    held.append(slots.claim_except({0}))
    with pytest.raises(JournalError, match="all 3 slots"):
        slots.claim_except({0, 2})
    refuse(monkeypatch, os, "open", "2.lock")
    with pytest.raises(PermissionError):
        slots.claim_except({0})
    assert slots.take(2) is None


# ---------------------------------------------------------------------- slots


def test_a_slot_has_files_once_it_was_taken_and_its_vacancy_is_counted_from_its_last_holder(slots, held):
    assert slots.numbers_with_files() == set()
    slots.claim_except({0}).release()
    assert slots.numbers_with_files() == {1}
    assert [slots.vacant(now)[1] for now in (100, 107)] == [0, 7]
    held.append(slots.claim_except({0}))
    assert slots.held() == {1: "one:7401"}
    held.pop().release()
    assert slots.vacant(200)[1] == 0


def test_a_slot_is_vacant_only_if_its_lock_exists_and_is_seen_to_be_free(slots, held, pauses):
    held += [slots.claim_except(()) for _ in range(3)]
    held[1].release()
    (slots.folder / "2.lock").unlink()
    assert [slots.is_vacant(number) for number in range(4)] == [False, True, False, False]
    with locked(slots.folder / "lock"):
        assert slots.is_busy()
        assert not slots.is_vacant(1)
    assert (slots.is_busy(), pauses) == (False, [])


def test_a_slot_that_another_user_has_left_is_neither_held_nor_offered_as_vacant(slots, monkeypatch):
    slots.claim_except(()).release()
    refuse(monkeypatch, os, "open", "0.lock")
    assert (slots.held(), slots.vacant(0), slots.take(0)) == ({}, {}, None)


def test_a_worker_takes_its_slot_again_in_a_new_folder_unless_another_has_it(slots, held, tmp_path):
    held += [slots.claim_except(()) for _ in range(2)]
    assert slots.renewed(held[1]) is held[1]
    old = slots.folder.rename(tmp_path / "old")
    with pytest.raises(FileNotFoundError):
        slots.renewed(held[1])
    held.append(opened(tmp_path).claim_except(()))
    assert slots.renewed(held[0]) is held[0]
    held.append(slots.renewed(held[1]))
    assert (held[-1].number, slots.held(), unshared(slots)) == (1, {0: "one:7400", 1: "one:7401"}, [])
    held[-1].release()
    with locked(old / "1.lock"), locked(slots.folder / "1.lock"):
        pass


@pytest.mark.parametrize("is_windows", [False, True])
def test_only_on_windows_a_held_slot_can_lack_its_address(is_windows, slots, held, monkeypatch):
    monkeypatch.setattr(shared_slots, "IS_WINDOWS", is_windows)
    held += [slots.claim_except(()) for _ in range(3)]
    (slots.folder / "stray.lock").touch()
    held[2].release()
    shutil.rmtree(slots.folder / "2")
    assert not slots.lacks_an_address()
    (slots.folder / "1/address").unlink()
    assert slots.lacks_an_address() == is_windows
    assert slots.renewed(held[1]) is held[1]
    assert slots.held() == {0: "one:7400", 1: "one:7401" if is_windows else ""}


def test_the_folder_remembers_whether_all_members_are_workers(slots):
    assert not slots.shows_all_members()
    for are_all_workers in (False, True, True, False, True):
        slots.note_members(are_all_workers=are_all_workers)
        assert slots.shows_all_members() == are_all_workers
    assert unshared(slots) == []
    shutil.rmtree(slots.folder)
    slots.note_members(are_all_workers=True)
    assert not slots.shows_all_members()


# ---------------------------------------------------------------------- the folder's lock


def test_two_workers_may_make_the_folder_at_the_same_moment(tmp_path, monkeypatch):
    def lose_race(path, *arguments, real=os.mkdir):
        if not os.path.exists(path):
            real(path)
        real(path, *arguments)

    monkeypatch.setattr(os, "mkdir", lose_race)
    assert opened(tmp_path / "app").held() == {}


def test_one_worker_at_a_time_has_the_turn(slots):
    with locked(slots.folder / "entering"):
        assert slots.try_turn() is None


def test_the_folders_lock_is_awaited_for_half_a_second_and_no_longer_than_it_is_held(slots, pauses, monkeypatch):
    assert (slots.held(), pauses) == ({}, [])
    with locked(slots.folder / "lock"):
        assert slots.held() == {}
    assert sum(pauses) == pytest.approx(0.5)
    lock = try_lock(slots.folder / "lock")
    monkeypatch.setattr(time, "sleep", lambda _: close_lock(lock))
    assert (slots.held(), slots.is_busy()) == ({}, False)


# ---------------------------------------------------------------------- the machine's name


def test_the_first_name_stays_until_it_is_replaced(slots):
    assert [slots.machine(None, default) for default in ("first", "second")] == ["first", "first"]
    with pytest.raises(JournalError, match="belongs to the machine 'first'"):
        slots.machine("given", "second")
    slots.rename_machine("third")
    assert (slots.machine(None, "fourth"), unshared(slots)) == ("third", [])


@pytest.mark.parametrize(("given", "name"), [(None, "second"), ("given", "given")])
@pytest.mark.parametrize("missing", [(), ("birth",), ("birth", "inode")], ids=str)
def test_a_copy_gets_a_new_name_also_if_an_earlier_release_has_made_the_original(given, name, missing, slots, tmp_path):
    slots.machine(None, "first")
    for each in missing:
        (slots.folder / each).unlink()
    assert slots.machine(None, "renamed") == "first"
    assert (slots.folder / "birth").exists()
    shutil.copytree(slots.folder, tmp_path / "copy/bus")
    assert [opened(tmp_path / "copy").machine(each, default) for each, default in ((given, "second"), (None, "x"))] == [
        name
    ] * 2


@pytest.mark.parametrize(
    ("file", "text", "name"), [("inode", "1", "new"), ("inode", "?", "new"), ("birth", "?", "old")]
)
def test_a_wrong_inode_number_proves_a_copy_and_an_unreadable_birth_time_does_not(file, text, name, slots):
    slots.machine(None, "old")
    (slots.folder / file).write_text(text)
    assert slots.machine(None, "new") == name


def test_another_birth_time_proves_a_copy(slots, monkeypatch):
    for born, default, name in (
        (1, "first", "first"),
        (1, "second", "first"),
        (2, "third", "third"),
        (2, "x", "third"),
    ):
        monkeypatch.setattr(shared_slots, "birth_time_ns", lambda path, born=born: born * Path(path).exists())
        assert slots.machine(None, default) == name


def test_a_file_that_changes_when_it_is_opened_for_writing_is_that_of_an_image(slots, monkeypatch):
    def copy_up(path, mode="r", *arguments, real=Path.open, **named):
        changed_at = path.stat().st_ctime_ns
        while mode == "r+b" and path.stat().st_ctime_ns == changed_at:
            path.chmod(mode_of(path))
        return real(path, mode, *arguments, **named)

    slots.machine(None, "builder")
    monkeypatch.setattr(Path, "open", copy_up)
    assert slots.machine(None, "container") == "container"


def test_a_name_whose_files_another_user_has_not_shared_yet_is_kept(slots, monkeypatch):
    slots.machine(None, "first")
    refuse(monkeypatch, Path, "read_bytes", "birth")
    assert slots.machine(None, "second") == "first"


def test_a_known_name_is_read_without_a_write(slots, monkeypatch):
    slots.machine(None, "first")
    monkeypatch.setattr(os, "replace", None)  # a full disk would refuse it
    assert slots.machine(None, "second") == "first"


# ---------------------------------------------------------------------- rights


@pytest.mark.parametrize(
    "step",
    [
        lambda slots: None,
        lambda slots: slots.id() and slots.machine(None, "one"),
        lambda slots: slots.addresses(),
        lambda slots: slots.addresses() or slots.claim_except(()).release(),
        lambda slots: slots.addresses() or slots.take(0).release(),
    ],
    ids=["turn", "machine", "lock", "claim", "take"],
)
def test_each_step_opens_its_new_files_to_the_other_users(step, slots):
    step(slots)
    assert unshared(slots) == []


@pytest.mark.parametrize(
    ("folder_mode", "modes"), [(0o755, (0o700, 0o600)), (0o770, (0o770, 0o660)), (0o757, (0o777, 0o666))]
)
def test_exactly_the_writers_of_the_folder_get_rights_and_only_to_the_buss_own_files(folder_mode, modes, tmp_path):
    deep = tmp_path / "bus/0/deep"
    deep.mkdir(parents=True)
    files = [tmp_path / "bus/0/address", deep / "file", tmp_path / "elsewhere"]
    for path in (tmp_path / "bus", deep.parent, deep):
        path.chmod(0o700)
    for path in files:
        path.touch(0o600)
    (tmp_path / "bus/hard link").hardlink_to(files[2])
    tmp_path.chmod(folder_mode)
    descriptors = len(os.listdir("/dev/fd"))
    opened(tmp_path)
    assert len(os.listdir("/dev/fd")) <= descriptors
    assert [*map(mode_of, (deep.parent, *files))] == [*modes, 0o600, 0o600]


def test_files_that_have_their_rights_are_not_changed_again(slots, monkeypatch):
    """A change would set the time by which another worker recognizes a copy of an image, and rename the machine."""
    slots.machine(None, "one")
    changes = []
    for function in ("fchown", "fchmod"):
        monkeypatch.setattr(os, function, lambda *given: changes.append(given))
    opened(slots.folder.parent)
    assert changes == []


def test_a_file_loses_no_right(slots):
    (slots.folder / "script").touch(0o700)
    opened(slots.folder.parent)
    assert mode_of(slots.folder / "script") == 0o766


@pytest.mark.parametrize(("folder_mode", "mode"), [(0o770, 0o600), (0o777, 0o666)])
@as_root
def test_a_user_outside_the_folders_group_gives_its_own_group_no_right(folder_mode, mode, tmp_path, monkeypatch):
    def refusing(*_):
        raise PermissionError(errno.EPERM, "Operation not permitted")

    os.chown(tmp_path, 0, GROUP)
    tmp_path.chmod(folder_mode)
    monkeypatch.setattr(os, "fchown", refusing)
    assert mode_of(opened(tmp_path).folder / "entering") == mode


@pytest.mark.parametrize(("user", "owner"), [(0, OWNER), (OTHER, OTHER)])
@as_root
def test_a_user_changes_only_its_own_files_and_only_root_gives_them_away(user, owner, tmp_path, monkeypatch):
    os.chown(tmp_path, OWNER, GROUP)
    tmp_path.chmod(0o770)
    (tmp_path / "bus").mkdir()
    own, foreign = (tmp_path / "bus" / name for name in ("own", "foreign"))
    for path, uid in ((own, user), (foreign, OTHER + 1)):
        path.touch(0o600)
        os.chown(path, uid, 0)
    monkeypatch.setattr(os, "geteuid", lambda: user)
    opened(tmp_path)
    assert [(*owners_of(path), mode_of(path)) for path in (own, foreign)] == [
        (owner, GROUP, 0o660),
        (OTHER + 1, 0, 0o600),
    ]


@pytest.mark.parametrize(
    ("user", "above", "is_windows", "owners"),
    [
        (0, OWNER, False, (OWNER, GROUP)),
        (0, 0, False, (0, 0)),
        (OTHER, OWNER, False, (0, 0)),
        (0, OWNER, True, (0, 0)),
    ],
)
@as_root
def test_the_folders_that_root_makes_belong_to_the_user_who_owns_the_one_above(
    user, above, is_windows, owners, tmp_path, monkeypatch
):
    os.chown(tmp_path, above, GROUP)
    monkeypatch.setattr(os, "geteuid", lambda: user)
    monkeypatch.setattr(shared_slots, "IS_WINDOWS", is_windows)
    opened(tmp_path / "run/app")
    assert [owners_of(tmp_path / each) for each in ("run", "run/app")] == [owners] * 2


@as_root
def test_a_folder_that_exists_keeps_its_owner(tmp_path):
    (tmp_path / "app").mkdir()
    os.chown(tmp_path, OWNER, GROUP)
    opened(tmp_path / "app")
    assert owners_of(tmp_path / "app") == (0, 0)
