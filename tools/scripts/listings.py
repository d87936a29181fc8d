"""Copy examples into the pages that show them; `--check` only says whether the copies are current.

A code block after `<!-- file: PATH -->` holds that file, and after `<!-- file: PATH:NAME,NAME -->` the file's top-level
definitions of these names. Copies, unlike includes, can be read in the repository too.
"""

import ast
import re
import sys

from api_reference import definitions
from marked import DOCS, store

LISTING = re.compile(r"(<!-- file: ([^\s:]+)(?::([\w,]+))? -->\n```\w*\n).*?^```$", re.DOTALL | re.MULTILINE)


def excerpt(source: str, names: list[str]) -> str:
    """The top-level definitions of some names in Python source, with their decorators."""
    nodes = {each.name: each.node for each in definitions("", ast.parse(source).body)}
    lines = source.splitlines(keepends=True)
    parts = []
    for node in (nodes[name] for name in names):
        first = min(each.lineno for each in (node, *getattr(node, "decorator_list", ())))
        parts.append("".join(lines[first - 1 : node.end_lineno]))
    return "\n\n".join(parts)


def listing(block: re.Match[str]) -> str:
    """The block with the present content of its file."""
    opening, file, names = block.groups()
    text = (DOCS.parent / file).read_text(encoding="utf-8")
    if names:
        text = excerpt(text, names.split(","))
    return f"{opening}{text}```"


if __name__ == "__main__":
    pages = {path: LISTING.sub(listing, path.read_text(encoding="utf-8")) for path in DOCS.rglob("*.md")}
    statuses = [store(path, text, "listings.py") for path, text in pages.items()]
    sys.exit(max(statuses))
