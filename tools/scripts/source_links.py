"""A hook of MkDocs for links from the manual to other files of the repository, such as examples.

Such a link works in the repository. The built site has only the manual, so there the link points to the
repository on the web, which `CAUSALCAST_REPOSITORY` or the clone's `origin` names. Without either, it becomes the
file's path.
"""

from __future__ import annotations

import re

from marked import DOCS
from package_metadata import repository

LEAVES_THE_MANUAL = re.compile(r"\[([^\]]+)\]\(\.\./\.\./([^)#]+)([^)]*)\)")
"""A link out of a folder of the manual. The groups are its text, its path in the repository and its anchor."""


def plain(link: re.Match[str]) -> str:
    """Return the text of a link, with the path unless the text names it."""
    text, path, _ = link.groups()
    return text if path in text else f"{text} (`{path}`)"


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return a page without relative links that leave the manual. MkDocs calls this function for each page."""
    if home := repository(DOCS.parent):
        return LEAVES_THE_MANUAL.sub(lambda link: f"[{link[1]}]({home}/blob/main/{link[2]}{link[3]})", markdown)
    return LEAVES_THE_MANUAL.sub(plain, markdown)
