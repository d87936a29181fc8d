"""`cjson` and `cmsgpack` keep to the sandbox and its limits, with their shortcuts in C and without.

`tests/store/test_builds.py` holds each shortcut to its function in Lua.
"""

import sys

import lupa.lua51
import pytest

from causalcast.store import compiled
from causalcast.store.lua import runner, shortcuts
from tests.store.world import World

WIDE = "local t = {} for _ = 1, 15 do t = {t, t, t, t, t, t, t, t} end"
"""A few small tables, which stand for a tree that fits no memory."""
TABLES = 6_000_000
VAST_CALLS = {
    "cjson.encode": (f"{WIDE} return #cjson.encode(t)", b""),
    "cmsgpack.pack": (f"{WIDE} return #cmsgpack.pack(t)", b""),
    "cjson.decode": ("return #cjson.decode(ARGV[1])", b"[" + b"[]," * (TABLES // 2) + b"[]]"),
    "cmsgpack.unpack": ("return #cmsgpack.unpack(ARGV[1])", b"\xdd" + TABLES.to_bytes(4) + b"\x90" * TABLES),
}
ROUND_TRIP = b"return cjson.encode(cmsgpack.unpack(cmsgpack.pack(cjson.decode(ARGV[1]))))"


def gives_round_trip(node):
    return node("eval", ROUND_TRIP, b"0", b'[1, {"a": "b"}]') == b'[1,{"a":"b"}]'


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere lupa may not export the functions of Lua")
def test_the_compiled_core_has_shortcuts():
    assert (shortcuts.library() is not None) == compiled.in_use()


@pytest.mark.skipif(not compiled.in_use(), reason="only the compiled core has shortcuts")
def test_a_lupa_that_cannot_load_the_shortcuts_is_reported_once(monkeypatch, caplog):
    def without_dlopen(**options):
        lua = lupa.lua51.LuaRuntime(**options)
        lua.execute(b"package.loadlib = function() end")
        return lua

    runner._warn_of_no_shortcuts.cache_clear()  # noqa: SLF001
    monkeypatch.setattr(runner, "LuaRuntime", without_dlopen)
    assert all(gives_round_trip(World().nodes[0]) for _ in range(2))
    assert caplog.text.count("LUPA_WITH_LUA_DLOPEN=true") == 1


@pytest.mark.parametrize("call", VAST_CALLS)
def test_the_time_limit_ends_a_single_call(call):
    (node,) = World().nodes
    script, argument = VAST_CALLS[call]
    node("config set script-time-limit 20")
    assert "script-time-limit" in str(node("eval", script.encode(), b"0", argument))
    assert gives_round_trip(node)


@pytest.mark.parametrize("call", VAST_CALLS)
def test_the_memory_limit_ends_a_single_call(limits, call):
    limits(MAX_MEMORY_BYTES=2**24)
    (node,) = World().nodes
    script, argument = VAST_CALLS[call]
    node("config set script-time-limit 600000")
    assert "bytes of memory" in str(node("eval", script.encode(), b"0", argument))
    assert gives_round_trip(node)


@pytest.mark.parametrize("depth", [199, 200, 201, 202, 999])
def test_tables_may_be_nested_deeper_than_a_shortcut_goes(depth):
    (node,) = World().nodes
    text = b"[" * depth + b"1" + b"]" * depth
    assert node("eval", b"return cjson.encode(cjson.decode(ARGV[1]))", b"0", text) == text
    script = b"return cjson.encode(cmsgpack.unpack(ARGV[1]))"
    assert node("eval", script, b"0", b"\x91" * depth + b"\x01") == text


def test_a_setting_of_cjson_holds_for_its_script_alone():
    (node,) = World().nodes
    assert node("eval", b"cjson.encode_number_precision(3) return cjson.encode(1.2345)", b"0") == b"1.23"
    assert node("eval", b"return cjson.encode(1.2345)", b"0") == b"1.2345"


@pytest.mark.parametrize("name", ["package", "loadlib", "require", "module", "debug", "getfenv", "make_shortcut"])
def test_no_script_reaches_what_loads_the_shortcuts(name):
    (node,) = World().nodes
    assert gives_round_trip(node)
    for script in (f"return {name}", f"return loadstring('return {name}')()"):
        assert f"nonexistent global variable '{name}'" in str(node("eval", script.encode(), b"0"))


@pytest.mark.parametrize("file", ["/no/such/library.so", "libc.so.6"])
def test_scripts_run_where_the_functions_of_lua_cannot_be_found(monkeypatch, file):
    earlier, later = World(2).nodes
    assert gives_round_trip(earlier)
    monkeypatch.setattr(lupa.lua51, "__file__", file)
    assert shortcuts.library() is None
    assert gives_round_trip(later)
    assert gives_round_trip(earlier)
