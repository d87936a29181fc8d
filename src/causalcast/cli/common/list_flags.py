"""A flag that takes a list can be repeated: `--join A --join B` means `--join A,B`.

An option takes a list if its placeholder ends with its separator and three dots, as `HOST:PORT,...` does. So the rule
holds wherever `--help` shows a list, and a command gets one text, whether from flags, a variable or a file.
"""

from collections.abc import Iterable
from typing import Any


def separator_of(option: Any) -> str | None:
    """Return what stands between the items of an option's value, or `None` if repeated values are not to be joined."""
    placeholder: str = option.metavar or ""
    if option.multiple or not placeholder.endswith((",...", ";...")):
        return None
    return placeholder.removesuffix("...")[-1]


def accumulated(arguments: Iterable[str], parameters: Iterable[Any]) -> list[str]:
    """Return a command's arguments, with each repetition of a list's flag extended by the items before it.

    The parser keeps a flag's last value, which then has all items. An item that two flags name counts once. An
    empty value clears the list, so a wrapper script can still override earlier flags.
    """
    options = [each for each in parameters if each.param_type_name == "option" and not each.is_flag]
    by_flag = {flag: option for option in options for flag in option.opts}
    lists: dict[str, list[str]] = {}
    result: list[str] = []
    words = iter(arguments)
    for word in words:
        if word == "--":
            return [*result, word, *words]
        flag, equals, attached = word.partition("=")
        option = by_flag.get(flag)
        if option is None:
            result.append(word)
            continue
        value = attached if equals else next(words, None)
        if value is None:
            return [*result, word]  # the parser reports the missing value
        if separator := separator_of(option):
            items = lists.setdefault(option.name, [])
            if not value:
                items.clear()
            items += [item for item in value.split(separator) if item and item not in items]
            value = separator.join(items)
        result += [flag, value]
    return result
