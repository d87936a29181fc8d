"""The package's version and links, derived from git when it is built. Hatchling runs this as a metadata hook.

The version counts by the commit's time, not by its distance from a tag as setuptools-scm does: a shallow clone, a
mirror without tags and an archive know the time, so they all build the same version. A source distribution carries
the result in its PKG-INFO, which Hatchling prefers.
"""

from __future__ import annotations

import os
import re
import subprocess
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from hatchling.metadata.plugin.interface import MetadataHookInterface

NEXT_RELEASE: Final = "0.2.0"
"""Untagged commits are development versions of this one. Raise it in the first commit after a release."""
REPOSITORY_VARIABLE: Final = "CAUSALCAST_REPOSITORY"

_COMMIT: Final = re.compile(r"(?P<time>\d+) (?P<hash>[0-9a-f]{40,})(?P<refs>.*)")
_RELEASE_TAG: Final = re.compile(r"tag: v(\d+\.\d+\.\d+(?:(?:a|b|rc)\d+)?)(?:,|$)")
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


def version(root: Path) -> str:
    """The version of a tree: `X.Y.Z` at the tag `vX.Y.Z`, else `NEXT_RELEASE.devTIME+gHASH`, or `.dev0` if unknown."""
    described = _git(root, "log", "-1", "--no-show-signature", "--format=%ct %H %D")
    if not described and (archival := root / ".git_archival.txt").is_file():
        described = archival.read_text(encoding="utf-8").strip()
    commit = _COMMIT.fullmatch(described)
    if commit is None:
        return f"{NEXT_RELEASE}.dev0"
    if tag := _RELEASE_TAG.search(commit["refs"]):
        return tag[1]
    return f"{NEXT_RELEASE}.dev{datetime.fromtimestamp(int(commit['time']), UTC):%Y%m%d%H%M%S}+g{commit['hash'][:7]}"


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
