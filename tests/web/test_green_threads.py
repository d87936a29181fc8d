"""Which servers are refused. `tools/conformance/test_green_threads.py` has the real libraries."""

import contextlib
import sys
from types import SimpleNamespace

import pytest

from causalcast.web.green_threads import check_server


@pytest.mark.parametrize("patched", [None, "socket", "thread"], ids=["not imported", "sockets only", "threads"])
@pytest.mark.parametrize("mode", ["gevent", "gevent_uwsgi", "eventlet", "threading"])
def test_a_green_server_is_refused_unless_its_own_library_has_patched_the_threads(mode, patched, monkeypatch):
    def is_patched(name):
        return name.startswith(patched)

    own, other = ("eventlet.patcher", "gevent.monkey")[:: 1 if mode == "eventlet" else -1]
    library = SimpleNamespace(is_module_patched=is_patched, is_monkey_patched=is_patched)
    monkeypatch.setitem(sys.modules, own, library if patched else None)
    monkeypatch.setitem(sys.modules, other, None)
    is_refused = mode != "threading" and patched != "thread"
    with pytest.raises(RuntimeError, match="without monkey patching") if is_refused else contextlib.nullcontext():
        check_server(mode)
