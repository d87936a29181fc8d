"""LaTeX for a paper: a `tabular` with the rules of booktabs, to be read with `\\input`, and floats with captions."""

import math
import re
from collections.abc import Iterable, Sequence
from typing import Final

_NAMED: Final = {"\\": "backslash", "~": "asciitilde", "^": "asciicircum", "<": "less", ">": "greater", "|": "bar"}
_ESCAPES: Final = str.maketrans(
    {each: f"\\{each}" for each in "&%$#_{}"}
    | {each: f"\\text{name}{{}}" for each, name in _NAMED.items()}
    # At the start of a row these would be read as arguments of the line break before them.
    | {"[": "{[}", "*": "{*}", "\n": " "}
)


def text(value: object, *, math: bool = False) -> str:
    """`value` as text that LaTeX prints as it is, except with `math` what stands between dollar signs."""
    parts = re.split(r"((?<!\\)\$.+?(?<!\\)\$)", str(value)) if math else [str(value)]
    return "".join(part if index % 2 else part.translate(_ESCAPES) for index, part in enumerate(parts))


def estimate(mean: float, below: float, above: float | None = None) -> str:
    """A mean and how far its interval reaches, rounded to two significant digits of that, or four of the mean.

    An interval that is shorter on one side, as that of a share near 100 %, is written with both distances.
    """
    half = max(below, above or 0)
    size, digits = (half, 2) if half else (abs(mean), 4)
    exact = not half and float(mean).is_integer()
    decimals = 0 if exact or not math.isfinite(size) else max(digits - 1 - math.floor(math.log10(size)), 0)
    if above is not None and not math.isclose(above, below, rel_tol=1e-6, abs_tol=abs(mean) * 1e-12):
        return f"${mean:.{decimals}f}^{{+{above:.{decimals}f}}}_{{-{below:.{decimals}f}}}$"
    return f"${mean:.{decimals}f} \\pm {half:.{decimals}f}$" if half else f"${mean:.{decimals}f}$"


def floating(kind: str, name: str, content: str, caption: str) -> str:
    """An environment such as `figure`, with a caption and the label `name`. `content` and `caption` are LaTeX."""
    lines = ["\\centering", content, f"\\caption{{{caption}}}", f"\\label{{{name}}}"]
    return "\n".join([f"\\begin{{{kind}}}", *(f"  {line}" for line in lines), f"\\end{{{kind}}}"]) + "\n"


def fitted(content: str) -> str:
    """`content`, scaled down if it is wider than the line. It needs the package graphicx."""
    width = "\\ifdim\\width>\\linewidth\\linewidth\\else\\width\\fi"
    return f"\\resizebox{{{width}}}{{!}}{{%\n{content}}}"


def tabular(
    comment: str, heads: Sequence[str], rows: Iterable[Sequence[str]], left: int = 1, *, math: bool = False
) -> str:
    """The table, with its first `left` columns flush left. `heads` go through `text`, `rows` are LaTeX."""
    lines = [
        f"% {' '.join(comment.split())}",
        f"\\begin{{tabular}}{{{'l' * left}{'r' * (len(heads) - left)}}}",
        "\\toprule",
        " & ".join(text(head, math=math) for head in heads) + " \\\\",
        "\\midrule",
        *(" & ".join(row) + " \\\\" for row in rows),
        "\\bottomrule",
        "\\end{tabular}",
    ]
    return "\n".join(lines) + "\n"
