"""Every file that the product replaces is whole, and on the disk with its name."""

import ast
import os
import stat
from pathlib import Path

import pytest

import causalcast
from causalcast.store.engine.access.acl import Users
from causalcast.support.whole_files import put_in_place, replacing


@pytest.fixture
def syncs(monkeypatch, tmp_path):
    """For each sync: whether it is of a folder, and what `tmp_path / "file"` has then."""
    calls = []

    def sync(descriptor: int) -> None:
        calls.append((stat.S_ISDIR(os.fstat(descriptor).st_mode), (tmp_path / "file").read_bytes()))

    monkeypatch.setattr(os, "fsync", sync)
    monkeypatch.setattr(os, "fdatasync", sync)
    (tmp_path / "file").write_bytes(b"old")
    return calls


def by_a_block(path: Path) -> None:
    with replacing(path) as file:
        file.write(b"new")


def by_a_draft(path: Path) -> None:
    path.with_name("draft").write_bytes(b"new")
    put_in_place(path.with_name("draft"), path)


def by_acl_save(path: Path) -> None:
    users = Users()
    users.file = path
    users.save()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize("write", [by_a_block, by_a_draft, by_acl_save])
def test_the_content_is_synced_before_the_rename_and_the_folder_after_it(tmp_path, syncs, write) -> None:
    write(tmp_path / "file")
    new = (tmp_path / "file").read_bytes()
    assert (syncs, os.listdir(tmp_path)) == ([(False, b"old"), (True, new)], ["file"])
    assert new != b"old"


@pytest.mark.usefixtures("syncs")
def test_a_write_that_fails_leaves_the_old_file_and_no_draft(tmp_path) -> None:
    abandoned = tmp_path / ".file.0badf00d.draft"
    abandoned.touch()
    os.utime(abandoned, (0, 0))
    with pytest.raises(OSError, match="full"), replacing(tmp_path / "file"):
        raise OSError("the disk is full")
    assert ((tmp_path / "file").read_bytes(), os.listdir(tmp_path)) == (b"old", ["file"])


def renames_a_file(call: ast.Call) -> bool:
    """Whether it is `os.replace`, `os.rename` or `shutil.move`, or such a method of a path, which has one argument."""
    if not isinstance(call.func, ast.Attribute):
        return False
    if ast.unparse(call.func) in ("os.replace", "os.rename", "shutil.move"):
        return True
    has_one_argument = len(call.args) == 1 and not call.keywords and not isinstance(call.args[0], ast.Starred)
    is_no_path = ast.unparse(call.func.value).endswith(("structs", "journal"))
    return call.func.attr in ("replace", "rename") and has_one_argument and not is_no_path


def test_no_other_module_renames_a_file() -> None:
    source = Path(causalcast.__file__).parent
    texts = {str(path.relative_to(source)): path.read_text(encoding="utf-8") for path in source.rglob("*.py")}
    renaming = {
        name
        for name, text in texts.items()
        if any(word in text for word in (".replace(", ".rename(", "shutil.move("))
        and any(isinstance(node, ast.Call) and renames_a_file(node) for node in ast.walk(ast.parse(text)))
    }
    # A new journal must not replace one that another process has just made. Its tail's rename syncs the folder.
    assert renaming == {"support/whole_files.py", "runtime/journal/disk.py"}
