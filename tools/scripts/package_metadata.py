"""The package's version and links, filled in when it is built. Hatchling runs this as a metadata hook.

A release is a commit whose `VERSION` is a plain number, so no build depends on a tag. Between releases each commit has
a version of its own, because a journal's replay must know whether the same code wrote it. That version counts by the
commit's time, which a shallow clone and an archive know too. A source distribution carries the result in its PKG-INFO,
which Hatchling prefers.
"""

import os
import re
import subprocess
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, override

from hatchling.metadata.plugin.interface import MetadataHookInterface

VERSION: Final = "0.12.0"
"""The number of this release. The first commit after it names the next one with `.dev`, as in `0.3.0.dev`."""
REPOSITORY_VARIABLE: Final = "CAUSALCAST_REPOSITORY"

_COMMIT: Final = re.compile(r"(?P<time>\d+) (?P<hash>[0-9a-f]{40,})")
_REMOTES: Final = (
    re.compile(r"https://(?:[^/]*@)?(?P<host>[^/@]+)/(?P<path>[\w./-]+)"),
    re.compile(r"ssh://(?:[^/]*@)?(?P<host>[^/@:]+)(?::\d+)?/(?P<path>[\w./-]+)"),
    re.compile(r"[\w.-]+@(?P<host>[^/@:]+):(?P<path>[\w./-]+)"),
)
_RELATIVE_LINK: Final = re.compile(r"(?P<label>!?\[[^\]]*\])\((?P<target>[^):#][^):]*)\)")


def _git(root: Path, *arguments: str) -> str:
    # Sources that were copied into another project's repository must not take that project's commit.
    if not (root / ".git").exists():
        return ""
    try:
        done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=False)
    except OSError:
        return ""
    return done.stdout.strip()


def version(root: Path, declared: str = VERSION) -> str:
    """Return `declared` if it is a release. `X.Y.Z.dev` becomes `X.Y.Z.devTIME+gHASH`, or `X.Y.Z.dev0` without git."""
    if not declared.endswith(".dev"):
        return declared
    described = _git(root, "log", "-1", "--no-show-signature", "--format=%ct %H")
    if not described and (archival := root / ".git_archival.txt").is_file():
        described = archival.read_text(encoding="utf-8").strip()
    commit = _COMMIT.fullmatch(described)
    if commit is None:
        return f"{declared}0"
    return f"{declared}{datetime.fromtimestamp(int(commit['time']), UTC):%Y%m%d%H%M%S}+g{commit['hash'][:7]}"


def repository(root: Path) -> str | None:
    """The web address of the repository, without credentials; none for a clone of a local folder."""
    remote = os.environ.get(REPOSITORY_VARIABLE) or _git(root, "config", "remote.origin.url")
    for form in _REMOTES:
        if found := form.fullmatch(remote):
            return f"https://{found['host']}/{found['path'].strip('/').removesuffix('.git')}"
    return None


def with_absolute_links(markdown: str, home: str) -> str:
    """A page of the repository's top folder, with links that also work on a package index."""

    def absolute(link: re.Match[str]) -> str:
        view = "raw" if link["label"].startswith("!") else "blob"
        return f"{link['label']}({home}/{view}/main/{link['target']})"

    return _RELATIVE_LINK.sub(absolute, markdown)


class FromGit(MetadataHookInterface):
    """The hook that fills in the dynamic fields of pyproject.toml."""

    @override
    def update(self, metadata: dict[str, Any]) -> None:
        root = Path(self.root)
        readme, links = (root / "README.md").read_text(encoding="utf-8"), {}
        if home := repository(root):
            readme = with_absolute_links(readme, home)
            links = {
                "Source": home,
                "Documentation": f"{home}/tree/main/docs",
                "Changelog": f"{home}/blob/main/CHANGELOG.md",
                "Issues": f"{home}/issues",
            }
        metadata.setdefault("version", version(root))
        metadata.setdefault("readme", {"content-type": "text/markdown", "text": readme})
        metadata.setdefault("urls", links)
