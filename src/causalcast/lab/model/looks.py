"""The name and the colour of each system, which are the same in all figures and on all pages."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

_SYSTEMS: Final = {
    # The five have colours of Okabe and Ito, which the colour-blind tell apart.
    "tcb-dynamic": ("TCB", "#0072B2"),
    "pc": ("PC-broadcast", "#D55E00"),
    "cptcast": ("CPTCast", "#009E73"),
    "vcube-ps": ("VCube-PS", "#CC79A7"),
    "locamu": ("LoCaMu", "#E69F00"),
    "unordered": ("no order (control)", "#777777"),
    "tcb": ("TCB with fixed members", "#56B4E9"),
    "tcb-delivery": ("TCB without stability", "#7F9FBF"),
    "tcb-printed": ("TCB as printed", "#12306B"),
    "tcb-printed-delivery": ("TCB as printed, no stability", "#5B6FE0"),
    "tcb-plumtree": ("TCB over Plumtree", "#17BECF"),
    "vcube-tree-tcb": ("TCB over VCube", "#3B5B75"),
    "cbcast": ("CBCAST", "#8C564B"),
    "causalcast.lab.model.broker:BROKER": ("broker", "#4D4D4D"),
    "vv": ("vectors", "#C62828"),
    "vv-stable": ("vectors with stability", "#F07F6E"),
    "vv-stable-whole-matrix": ("vectors, whole matrix", "#7F1D1D"),
    "vv-stable-literal-count": ("vectors, literal count", "#D9480F"),
    "vv-classical": ("classical vectors", "#8A7B1E"),
    "vv-classical-stable": ("classical vectors with stability", "#5E8C31"),
    "flood": ("flooding", "#A89078"),
    "plumtree": ("Plumtree", "#7B4FA8"),
    "prc": ("PRC-broadcast", "#A31F1F"),
    "cptcast-cyclon": ("CPTCast over Cyclon", "#6CC08B"),
    "causal-aggregation": ("causal aggregation", "#9C27B0"),
    "causal-aggregation-off": ("no aggregation", "#7A9A3A"),
    "causal-aggregation-barriers": ("aggregation by barriers", "#B5835A"),
    "causal-aggregation-single-tree": ("aggregation on one tree", "#2F8F9D"),
    "causal-aggregation-single-tree-off": ("one tree, no aggregation", "#5D4037"),
    "vcube-ps-holds-nothing": ("VCube-PS, holding nothing", "#8E4585"),
    "srpt-s": ("SRPT-S", "#37605A"),
    "srpt-b": ("SRPT-B", "#6D8B3C"),
    "srpt-b-few": ("SRPT-B, few brokers", "#9AAF50"),
    "srpt-b-many": ("SRPT-B, many brokers", "#44591F"),
    "locamu-printed": ("LoCaMu as printed", "#B87A00"),
    "locamu-renaming": ("LoCaMu with renaming", "#8F5A00"),
    "delta-neighbourhood": ("delta neighbourhood", "#4C9AA8"),
    "cbcast-groups": ("CBCAST with groups", "#B0306A"),
    "causal-barriers": ("causal barriers", "#5548A0"),
}
"""By the name of a stack, or of a baseline that is only calculated: what readers call it, and its colour."""
_COLOURS: Final = {name: colour for stack, (title, colour) in _SYSTEMS.items() for name in (stack, title)}
_CONFIGURATIONS: Final = {
    "CPTCast S-S": "cptcast(S-S: one sender)",
    "CPTCast M-S": "cptcast(M-S: many senders)",
    "Plumtree S-S": "plumtree(S-S: one sender)",
    "Plumtree M-S": "plumtree(M-S: many senders)",
    "PRC": "prc",
}
"""The abbreviations of Dias 2020."""
OTHER_COLOURS: Final = ("#000000", "#882255", "#999933", "#332288", "#44AAAA", "#CC6677", "#117733")
"""For users' protocols, and for lines that differ in a setting alone. No bundled system has one of these."""
_UNITS: Final = ("ns", "ms", "s", "bytes")


class Look(NamedTuple):
    """How a line or a bar is shown."""

    text: str
    colour: str
    style: int
    """The number of its marker and its dashes, which tell it from others of its colour, and in grey print."""


def is_bundled_name(name: str) -> bool:
    """Return whether figures know a bundled system by this name."""
    return name in _COLOURS


def system_name(value: str, names: Mapping[str, str] | None = None) -> str:
    """Return what readers call a stack: `locamu(f=2)` is "LoCaMu (f=2)". Any other text stays as it is.

    `names` has those of the user's stacks.
    """
    if names and value in names:
        return names[value]
    stack, bracket, rest = _CONFIGURATIONS.get(value, value).partition("(")
    return f"{_SYSTEMS[stack][0]} {bracket}{rest}".strip() if stack in _SYSTEMS else value


def setting_name(parameter: str, value: object, names: Mapping[str, str] | None = None) -> str:
    """Return a parameter's value in words, such as "interval 10 ms". A text speaks for itself."""
    if isinstance(value, str):
        return system_name(value, names)
    words, unit = _words_and_unit(parameter)
    return f"{words} {value} {unit}".strip()


def axis_name(parameter: str) -> str:
    """Return the text along the axis of a parameter, such as "interval (ms)"."""
    words, unit = _words_and_unit(parameter)
    return f"{words} ({unit})" if unit else words


def _words_and_unit(parameter: str) -> tuple[str, str]:
    words, _, unit = parameter.rpartition("_")
    return (words.replace("_", " "), unit) if words and unit in _UNITS else (parameter.replace("_", " "), "")


def colours(lines: Sequence[Mapping[str, object]], cells: Iterable[Mapping[str, object]] = ()) -> list[str]:
    """Return the colour of each line, given the parameters that name it.

    A line has the colour of the system that it names. A user's stack gets its colour by its place among all `cells` of
    the experiment, so that it keeps the colour in a figure that lacks another one.
    """
    stacks = {str(each["stack"]) for each in (*cells, *lines) if "stack" in each}
    own = sorted(stack for stack in stacks if not _colour_of(stack))
    found = []
    for position, line in enumerate(lines):
        number = own.index(str(line["stack"])) if line.get("stack") in own else position
        found.append(next(filter(None, map(_colour_of, line.values())), OTHER_COLOURS[number % len(OTHER_COLOURS)]))
    return found


def _colour_of(value: object) -> str | None:
    name = _CONFIGURATIONS.get(str(value), str(value))
    return _COLOURS.get(name) or _COLOURS.get(name.partition("(")[0])


def styles(coloured: Sequence[str]) -> list[int]:
    """Return the `Look.style` of lines with these colours. Where colours repeat, styles count within each colour."""
    if len(set(coloured)) == len(coloured):
        return list(range(len(coloured)))
    seen: Counter[str] = Counter()
    found = []
    for colour in coloured:
        found.append(seen[colour])
        seen[colour] += 1
    return found
