"""A target of `fuzz.core`: each shortcut of a script library must give what the library's function in Lua gives."""

import functools
import json
import math
import random
from importlib import resources
from typing import Any, Final

import msgspec
from lupa.lua51 import LuaRuntime

from causalcast.store.lua import shortcuts

_BOTH: Final = b"""
local source_of, file = ...
local make_shortcut = assert(package.loadlib(file, "causalcast_shortcut"))
local function load_file(name, ...) return assert(loadstring(source_of(name), "=library"))(...) end

local general, short = {}, {}
for _, name in ipairs({"cjson", "cmsgpack"}) do
  load_file(name, load_file("arguments", {}), load_file("binary"), function(_, library)
    for key, each in pairs(library) do
      local title = name .. "." .. key
      general[title], short[title] = each, make_shortcut(title, each, function() end, library.null)
    end
    return {}
  end)
end

-- A value as text, with the order of its keys. That order depends on addresses if a key is a table.
local function shown(value)
  if type(value) == "number" then return string.format("%.17g", value) end
  if type(value) ~= "table" then return type(value) .. " " .. tostring(value) end
  local parts, has_table_key = {}, false
  for key, each in pairs(value) do
    parts[#parts + 1] = shown(key) .. "=" .. shown(each)
    has_table_key = has_table_key or type(key) == "table"
  end
  if has_table_key then table.sort(parts) end
  return "{" .. table.concat(parts, ",") .. "}"
end

local function outcome(...) return select("#", ...) .. shown({...}) end

return function(title, ...) return outcome(pcall(general[title], ...)), outcome(pcall(short[title], ...)) end
"""
_EDGES: Final = [2**power + step for power in (5, 7, 8, 15, 16, 31, 32, 46, 51, 53, 63, 64) for step in (-1, 0, 1)]
_NUMBERS: Final = (*_EDGES, 0, 1, 2, 3, 0.5, 1.5, 2.5, 0.1, 1e14, 1e14 - 1, 1e-40, 5e-324, 3.5e38, 1e300, math.inf)
_EDGES_OF_LENGTH: Final = (31, 32, 255, 256, 510, 511, 512, 513, 2**16 - 1, 2**16)
"""The lengths at which MessagePack changes its code, or a shortcut leaves its first buffer."""
_LETTERS: Final = 'ab"\\/\b\n\0\x1f\x7f é€😀'
_OF_JSON: Final = (*'[]{},:"\\ \n-+.eE019x\0', "\\u", "d83d", "\\ude00", "null", "true", "1" * 17, "[" * 300)


@functools.cache
def _interpreter() -> tuple[Any, Any]:
    """Return an interpreter, and its function that calls a library's function both ways."""
    lua = LuaRuntime(encoding=None)
    folder = resources.files("causalcast.store.lua")
    return lua, lua.execute(_BOTH, lambda name: (folder / f"{name.decode()}.lua").read_bytes(), shortcuts.library())


def _number(rng: random.Random) -> float:
    return rng.choice((1.0, -1.0)) * rng.choice((rng.choice(_NUMBERS), rng.getrandbits(32), rng.random() * 1000))


def _text(rng: random.Random) -> str:
    if rng.random() < 0.1:
        return "x" * rng.choice(_EDGES_OF_LENGTH if rng.random() < 0.02 else _EDGES_OF_LENGTH[:-2])
    return "".join(rng.choices(_LETTERS, k=rng.choice((0, 1, 3, 3, 3, 31, 300))))


def _document(rng: random.Random, depth: int = 0) -> Any:
    sort = rng.randrange(5 if depth < 3 else 3)
    if sort < 3:
        number = _number(rng)
        whole = int(number) if abs(number) < 2**63 else 0
        return rng.choice((number, whole, _text(rng), _text(rng), None, True, False))
    values = [_document(rng, depth + 1) for _ in range(rng.choice((0, 1, 1, 2, 3, 3, 15, 16)))]
    if sort == 3:
        return values
    return {rng.choice((_text(rng), rng.randrange(1, 6), rng.randrange(-1, 30))): each for each in values}


def _in_lua(value: Any) -> Any:
    if isinstance(value, list | dict):
        pairs = enumerate(value, 1) if isinstance(value, list) else value.items()
        return _interpreter()[0].table_from({_in_lua(key): _in_lua(each) for key, each in pairs})
    return value.encode() if isinstance(value, str) else value


def _damaged(rng: random.Random, data: bytes, piece: bytes) -> bytes:
    at = rng.randrange(len(data) + 1)
    return rng.choice((data, data, data[:at], data[:at] + piece + data[at + rng.randrange(2) :]))


def _operands(rng: random.Random, count: int) -> list[Any]:
    """Return arguments of which most are numbers."""
    others = (_text(rng).encode(), b" 12 ", b"abc", None, True, math.nan)
    return [_number(rng) if rng.random() < 0.8 else rng.choice(others) for _ in range(count)]


def libraries(rng: random.Random) -> None:
    """Call each library with ordinary and with damaged arguments."""
    if shortcuts.library() is None:
        return
    document = _document(rng)
    text = json.dumps(document, ensure_ascii=rng.random() < 0.5, indent=rng.choice((None, 1))).encode()
    packed = _damaged(rng, msgspec.msgpack.encode(document) * rng.randint(1, 2), rng.randbytes(1))
    counts = [rng.choice((0, 1, 2, 2.5, -1, len(packed), None, b"1", math.nan)) for _ in range(rng.randrange(3))]
    for title, *arguments in (
        ("cjson.encode", _in_lua(document)),
        ("cjson.decode", _damaged(rng, text, rng.choice(_OF_JSON).encode())),
        ("cjson.decode", "".join(rng.choices(_OF_JSON, k=rng.randrange(5))).encode()),
        ("cmsgpack.pack", _in_lua(document), *_operands(rng, rng.randrange(2))),
        (f"cmsgpack.{rng.choice(('unpack', 'unpack_one', 'unpack_limit'))}", packed, *counts),
        ("cmsgpack.unpack", rng.randbytes(rng.randrange(10))),
    ):
        general, short = _interpreter()[1](str(title).encode(), *arguments)
        assert general == short, (title, arguments, general, short)
