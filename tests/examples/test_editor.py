"""The editor: two servers, two pages in a real browser, and a kill."""

import contextlib
import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from websockets.sync.client import connect

from harness.ports import free_ports
from harness.processes import SyncChild
from tests.browser import chromium
from tests.waiting import PATIENCE_S, wait_until

SERVER = Path(__file__).resolve().parents[2] / "examples" / "editor" / "server.py"
BEFORE_CURSORS = """
return [...document.querySelectorAll(".cursor")].map((cursor) => {
  const range = new Range();
  range.setStart(cursor.parentNode, 0);
  range.setEndBefore(cursor);
  return range.toString();
});
"""


class Page:
    def __init__(self, chrome, port):
        chrome.switch_to.new_window("window")
        chrome.get(f"http://127.0.0.1:{port}")
        self.chrome, self.window = chrome, chrome.current_window_handle

    def element(self, name):
        self.chrome.switch_to.window(self.window)
        return self.chrome.find_element(By.ID, name)

    def type(self, *keys):
        self.element("text").send_keys(*keys)

    def shows(self, text, server, cursors):
        def state():
            shown = self.element("text").get_property("value"), self.element("status").text
            return *shown, self.chrome.execute_script(BEFORE_CURSORS), self.element("refused").text

        wanted = text, f"Saved at server {server}", cursors, ""
        with contextlib.suppress(AssertionError):
            wait_until(lambda: state() == wanted)
        assert state() == wanted


def say(socket, **message):
    """Send a message as a page does, and return its answer."""
    socket.send(json.dumps({"browser": "by hand", "version": None, "edits": [], "selection": [0, 0], **message}))
    while (state := json.loads(socket.recv(PATIENCE_S))).get("number") != message["number"]:
        pass
    return state


@pytest.mark.long
def test_two_people_edit_see_each_other_and_go_on_when_a_server_is_killed(tmp_path):
    *web, one, other = free_ports(4)
    with contextlib.ExitStack() as ending:

        def start(number):
            ports = ["--web", *web, "--group", one, other]
            command = [sys.executable, *map(str, [SERVER, number, *ports])]
            server = ending.enter_context(SyncChild(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True))
            ending.callback(server.kill)
            return server

        first, second = start(1), start(2)
        assert [server.stdout.readline() for server in (first, second)] == [f"http://127.0.0.1:{n}\n" for n in web]
        chrome = ending.enter_context(chromium())
        ann, bob = (Page(chrome, port) for port in web)
        ann.shows("Minutes\n\n", 1, [""])
        ann.type(Keys.CONTROL, Keys.END, Keys.NULL, "<b>tea</b>")
        bob.shows("Minutes\n\n<b>tea</b>", 2, ["Minutes\n\n<b>tea</b>"])
        bob.type(Keys.CONTROL, Keys.HOME, Keys.NULL)
        chrome.execute_script("document.execCommand('insertText', false, '😀 ')")
        ann.shows("😀 Minutes\n\n<b>tea</b>", 1, ["😀 "])

        first.send_signal(signal.SIGSTOP)  # what Ann types now is sent, and never answered
        ann.type(" and cake", Keys.BACKSPACE * 4, "scones")
        bob.type("Our ")
        wait_until(lambda: "server 2" in ann.element("status").text)  # the page has given the hung server up
        first.kill()
        text = "😀 Our Minutes\n\n<b>tea</b> and scones"
        ann.shows(text, 2, ["😀 Our "])
        bob.shows(text, 2, [text])

        assert start(1).stdout.readline()
        address = "ws://127.0.0.1:{}/socket"
        with connect(address.format(web[1]), origin=f"http://127.0.0.1:{web[1]}", proxy=None) as socket:
            repeated = {"number": 2, "version": say(socket, number=1)["version"], "edits": [[0, 3, "!"]]}
            version = say(socket, **repeated)["edited"]
        with connect(address.format(web[0]), origin=f"http://127.0.0.1:{web[0]}", proxy=None) as socket:
            say(socket, number=3, version=version)
            assert say(socket, **repeated)["text"] == "!" + text[2:]
            assert "not a" in say(socket, number=4, version="damaged")["refused"]
        bob.shows("!" + text[2:], 2, ["!" + text[2:]])
        chrome.save_screenshot(tmp_path / "editor.png")
