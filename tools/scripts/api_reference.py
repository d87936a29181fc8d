"""Write the index of the API from the docstrings; `--check` only says whether the pages are current.

A page lists names below `causalcast` in a comment, `<!-- api: open Group trace.TraceEvent -->`. This script writes
a line for each name between that comment and `<!-- end of api -->`. The script is also a hook of MkDocs: in the site
that `make docs` builds, full entries with signatures and docstrings take the place of those lines.

The script parses the source and imports nothing, so it needs no extra, and it sees the docstrings of attributes.
"""

import ast
import functools
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from marked import DOCS, store

SOURCE = DOCS.parent / "src"
PAGES = sorted(DOCS.glob("reference/api*.md"))
LISTED = re.compile(r"(<!-- api:(.*?)-->\n).*?(<!-- end of api -->\n)", re.DOTALL)
SECTION = re.compile(r"(Args|Attributes|Raises|Returns|Examples?):\n((?: .*\n?|\n)+)")
SHOWN_DECORATORS = {"classmethod", "staticmethod", "contextmanager", "asynccontextmanager"}
WIDTH = 100
"""A longer signature gets a line for each argument, and a longer value is left out."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


class Definition(NamedTuple):
    """The statement that defines a name, with the statement's module and docstring."""

    module: str
    name: str
    node: ast.stmt
    docstring: str


def definitions(module: str, body: list[ast.stmt]) -> Iterator[Definition]:
    """Yield the functions, classes and variables of a body. A variable's docstring is the string that follows it."""
    for node, following in pairwise([*body, ast.Pass()]):
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                yield Definition(module, node.name, node, ast.get_docstring(node) or "")
            case (
                ast.Assign(targets=[ast.Name(name) | ast.Attribute(ast.Name("self"), name)])
                | ast.AnnAssign(target=ast.Name(name) | ast.Attribute(ast.Name("self"), name))
                | ast.TypeAlias(ast.Name(name))
            ):
                yield Definition(module, name, node, ast.get_docstring(ast.Module([following], [])) or "")


def source_file(module: str) -> Path:
    """Return the file of a module or a package."""
    path = SOURCE.joinpath(*module.split("."))
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


@functools.cache
def statements(module: str) -> list[ast.stmt]:
    """Return the top-level statements of a module, with those under `if TYPE_CHECKING`."""
    body = ast.parse(source_file(module).read_text(encoding="utf-8")).body
    return [each for node in body for each in (node.body if isinstance(node, ast.If) else [node])]


def find(module: str, name: str) -> Definition | None:
    """Follow a name through imports to its definition. Returns `None` if causalcast does not define the name."""
    while module.startswith("causalcast"):
        if defined := [each for each in definitions(module, statements(module)) if each.name == name]:
            return defined[-1]  # overloads come before the implementation
        imported = {
            alias.asname or alias.name: (node.module or "", alias.name)
            for node in statements(module)
            if isinstance(node, ast.ImportFrom)
            for alias in node.names
        }
        module, name = imported.get(name, ("", ""))
    return None


def public(path: str) -> Definition:
    """Return the definition of a name that a page lists."""
    module, _, name = f"causalcast.{path}".rpartition(".")
    if (found := find(module, name)) is None:
        raise SystemExit(f"the API reference lists {path}, which {module} does not have: correct the page's list")
    return found


def shown_value(module: str, value: ast.expr) -> str:
    """Return a default as text. A named constant is replaced by its value, if that consists of literals."""
    found = find(module, value.id) if isinstance(value, ast.Name) else None
    if found and isinstance(found.node, ast.Assign | ast.AnnAssign) and found.node.value:
        is_literal = not any(isinstance(each, ast.Name) for each in ast.walk(found.node.value))
        if is_literal:
            return ast.unparse(found.node.value)
    return ast.unparse(value)


def parameters(module: str, arguments: ast.arguments) -> list[str]:
    """Return each parameter with its type and default, without `self` and `cls`."""

    def shown(argument: ast.arg, default: ast.expr | None = None) -> str:
        annotation = f": {ast.unparse(argument.annotation)}" if argument.annotation else ""
        return argument.arg + annotation + (f" = {shown_value(module, default)}" if default else "")

    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [*[None] * (len(positional) - len(arguments.defaults)), *arguments.defaults]
    parts = list(map(shown, positional, defaults))
    if arguments.posonlyargs:
        parts.insert(len(arguments.posonlyargs), "/")
    if arguments.vararg or arguments.kwonlyargs:
        parts.append("*" + (shown(arguments.vararg) if arguments.vararg else ""))
    parts += map(shown, arguments.kwonlyargs, arguments.kw_defaults)
    if arguments.kwarg:
        parts.append("**" + shown(arguments.kwarg))
    return [part for part in parts if part not in {"self", "cls"}]


def signature(module: str, node: Function) -> str:
    """Return the head of a function as Python."""
    parts = parameters(module, node.args)
    decorators = {ast.unparse(each) for each in node.decorator_list} & SHOWN_DECORATORS
    opening = f"{'async ' if isinstance(node, ast.AsyncFunctionDef) else ''}def {node.name}("
    closing = ")" + (f" -> {ast.unparse(node.returns)}" if node.returns else "")
    head = opening + ", ".join(parts) + closing
    if len(head) > WIDTH:
        head = opening + "\n" + "".join(f"    {part},\n" for part in parts) + closing
    return "".join(f"@{each}\n" for each in sorted(decorators)) + head


def variable(found: Definition, *, with_value: bool = True) -> str:
    """Return a variable or a property as `name: type = value`, with the parts that it has."""
    node = found.node
    annotation = node.returns if isinstance(node, Function) else getattr(node, "annotation", None)
    text = found.name + (f": {ast.unparse(annotation)}" if annotation else "")
    value = getattr(node, "value", None)
    if value and with_value and len(shown := shown_value(found.module, value)) <= WIDTH:
        text += f" = {shown}"
    return text


def code(text: str) -> str:
    """Return a fenced block of Python."""
    return f"```python\n{text}\n```"


def section(match: re.Match[str]) -> str:
    """Turn a section of a docstring in Google's style into Markdown."""
    title = match[1]
    body = textwrap.dedent(match[2]).strip()
    if title.startswith("Example") and body.startswith(">>>"):
        body = code(body)
    elif title in {"Args", "Attributes", "Raises"}:
        body = re.sub(r"(?m)^([\w.*, ]*?\w):", r"- `\1`:", re.sub(r"\n +", " ", body))
    return f"**{title.replace('Args', 'Arguments')}**\n\n{body}\n\n"


def prose(docstring: str) -> str:
    """Turn a docstring into Markdown."""
    text = SECTION.sub(section, docstring).replace("::\n", ":\n")
    return re.sub(r"(?m)^([^-\s].*:)\n- ", r"\1\n\n- ", text).strip()  # a list needs an empty line before it


def is_method(member: Definition) -> bool:
    """Whether a member of a class is called, unlike an attribute or a property."""
    if not isinstance(member.node, Function):
        return False
    return not any(ast.unparse(each).endswith(("property", ".setter")) for each in member.node.decorator_list)


def is_shown(member: Definition, listed: set[ast.stmt]) -> bool:
    """Whether a member is a field, a documented public name, or a constructor that a user can call."""
    if member.name == "__init__" and isinstance(member.node, Function):
        types = [ast.unparse(each.annotation) for each in member.node.args.args if each.annotation]
        first = find(member.module, types[0]) if types else None
        takes_internal_class = first is not None and isinstance(first.node, ast.ClassDef) and first.node not in listed
        return not takes_internal_class
    is_public = not member.name.startswith("_") or member.name.endswith("__")
    return is_public and (bool(member.docstring) or isinstance(member.node, ast.AnnAssign))


def members(cls: Definition, listed: set[ast.stmt]) -> list[Definition]:
    """Return the public members of a class, with those that it inherits from classes without an entry of their own."""
    found: dict[str, Definition] = {}
    classes = [cls]
    while classes:
        module, _, node, _ = classes.pop(0)
        if not isinstance(node, ast.ClassDef):
            continue
        own = list(definitions(module, node.body))
        for member in own:
            if member.name == "__init__" and isinstance(member.node, Function):
                own += (each for each in definitions(module, member.node.body) if each.docstring)
            if is_shown(member, listed):
                found.setdefault(member.name, member)
        bases = (find(module, ast.unparse(base).partition("[")[0]) for base in node.bases)
        classes += (base for base in bases if base and base.node not in listed)
    return list(found.values())


def class_entry(cls: Definition, node: ast.ClassDef, listed: set[ast.stmt]) -> Iterator[str]:
    """Yield the paragraphs about a class: its head, its docstring, its attributes and its methods."""
    bases = ", ".join(map(ast.unparse, node.bases))
    yield code(f"class {cls.name}({bases})" if bases else f"class {cls.name}")
    yield prose(cls.docstring)
    found = members(cls, listed)
    attributes = []
    for member in found:
        if not is_method(member):
            is_default = member.node in node.body  # what `__init__` assigns is of no use to a caller
            meaning = " ".join(member.docstring.split())
            attributes.append(f"- `{variable(member, with_value=is_default)}`" + (meaning and f": {meaning}"))
    yield "\n".join(attributes)
    for member in found:
        if isinstance(member.node, Function) and is_method(member):
            yield f"#### `{cls.name}.{member.name}`"
            yield code(signature(member.module, member.node))
            yield prose(member.docstring)


def entry(path: str, listed: set[ast.stmt]) -> str:
    """Return the Markdown for one listed name."""
    found = public(path)
    paragraphs = [f"### `causalcast.{path}`"]
    if isinstance(found.node, ast.ClassDef):
        paragraphs += class_entry(found, found.node, listed)
    else:
        head = signature(found.module, found.node) if isinstance(found.node, Function) else variable(found)
        paragraphs += [code(head), prose(found.docstring)]
    return "".join(f"{paragraph}\n\n" for paragraph in paragraphs if paragraph)


def index_line(path: str) -> str:
    """Return the line of the index for one listed name: a link to its source, and its docstring's first sentence."""
    found = public(path)
    file = source_file(found.module).relative_to(DOCS.parent).as_posix()
    summary = re.split(r"(?<=\.) (?=[A-Z`])", found.docstring.partition("\n")[0])[0]
    return f"- [`{path}`](../../{file})" + (summary and f": {summary}") + "\n"


@functools.cache
def listed_statements() -> set[ast.stmt]:
    """Return the definitions of all names that the pages list."""
    blocks = (block for page in PAGES for block in LISTED.finditer(page.read_text(encoding="utf-8")))
    return {public(path).node for block in blocks for path in block[2].split()}


def filled(page: str, describe: Callable[[str], str]) -> str:
    """Return the text of a page with what `describe` says about each name that the page lists."""
    return LISTED.sub(lambda block: f"{block[1]}\n{''.join(map(describe, block[2].split()))}\n{block[3]}", page)


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return a page with full entries in place of its index. MkDocs calls this function for each page."""
    return filled(markdown, lambda path: entry(path, listed_statements()))


if __name__ == "__main__":
    texts = {page: filled(page.read_text(encoding="utf-8"), index_line) for page in PAGES}
    sys.exit(max(store(page, text, "api_reference.py") for page, text in texts.items()))
