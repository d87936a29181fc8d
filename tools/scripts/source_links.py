"""A hook of MkDocs for links from the manual to other files of the repository, such as examples.

Such a link works in the repository. The built site has only the manual, so there the link becomes the file's path.
"""

from __future__ import annotations

import re

LEAVES_THE_MANUAL = re.compile(r"\[([^\]]+)\]\(\.\./\.\./([^)#]+)[^)]*\)")
"""A link on a page in one of the manual's folders. The groups are its text, and its path in the repository."""


def plain(link: re.Match[str]) -> str:
    """Return the text of a link, with the path unless the text names it."""
    text, path = link.groups()
    return text if path in text else f"{text} (`{path}`)"


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return a page without links that leave the manual. MkDocs calls this function for each page."""
    return LEAVES_THE_MANUAL.sub(plain, markdown)
