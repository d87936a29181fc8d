"""Copy example files into the pages that show them; `--check` only says whether the copies are current.

A code block after `<!-- file: PATH -->` holds that file, and after `<!-- file: PATH:PART -->` the lines between its
marks `[start:PART]` and `[end:PART]`. Copies, unlike includes, can be read in the repository too.
"""

from __future__ import annotations

import re
import sys

from marked import DOCS, store

LISTING = re.compile(r"(<!-- file: ([^\s:]+)(?::(\w+))? -->\n```\w*\n).*?^```$", re.DOTALL | re.MULTILINE)


def listing(block: re.Match[str]) -> str:
    """The block with the present content of its file."""
    opening, file, part = block.groups()
    text = (DOCS.parent / file).read_text(encoding="utf-8")
    if part:
        text = text.split(f"[start:{part}]\n")[1].split(f"[end:{part}]")[0]
    return opening + re.sub(r"(?m)^ *# --8<--.*\n?", "", text) + "```"


if __name__ == "__main__":
    pages = {path: LISTING.sub(listing, path.read_text(encoding="utf-8")) for path in DOCS.rglob("*.md")}
    sys.exit(max(store(path, text, "listings.py") for path, text in pages.items()))
