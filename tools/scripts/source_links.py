"""A hook of MkDocs for links from the manual to other files of the repository, such as examples.

Such a link works in the repository. The built site has only the manual, so there the link points to the
repository on the web, which `CAUSALCAST_REPOSITORY` or the clone's `origin` names. Without either, it becomes the
file's path.
"""

import posixpath
import re
from typing import Any

from marked import DOCS
from package_metadata import repository

LINK_UPWARDS = re.compile(r"\[([^\]]+)\]\((\.\./[^)#]+)([^)]*)\)")
"""A link to a parent directory. The groups are its text, its relative path and its anchor."""


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:
    """Return a page without relative links that leave the manual. MkDocs calls this function for each page."""
    home = repository(DOCS.parent)

    def rewritten(link: re.Match[str]) -> str:
        text, relative, anchor = link.groups()
        path = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page.file.src_uri), relative))
        if path.startswith("docs/"):
            return link[0]
        if home:
            return f"[{text}]({home}/blob/main/{path}{anchor})"
        return text if path in text else f"{text} (`{path}`)"

    return LINK_UPWARDS.sub(rewritten, markdown)
