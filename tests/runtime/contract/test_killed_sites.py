"""The guide's site with its own database, taken from the page, in real processes that are killed while they write."""

import contextlib
import json
import os
import random
import signal
import sqlite3
import sys
import time
from contextlib import ExitStack

import pytest

from harness.ports import HOST, free_ports
from harness.processes import SyncChild
from tests.effort import SEED
from tests.runtime.contract.recipes import CONSUMER
from tests.waiting import wait_until

NAMES = ("london", "paris", "tokyo")
SITE = """
import ast, asyncio, itertools, json, os, sqlite3, sys, types, uuid
import causalcast

recipe, name, stack, peers = *sys.argv[1:4], json.loads(sys.argv[4])

def open_(_name, *, listen, peers=None, given=peers, **options):
    return causalcast.open(name, listen=given[name], peers=given, stack=stack, **options)

page = {"sqlite3": sqlite3, "causalcast": types.SimpleNamespace(open=open_, Delivered=causalcast.Delivered)}

async def keep_posting():
    while "group" not in page:
        await asyncio.sleep(0.01)
    open("entered", "a").close()
    # A node of a tree is owed nothing from before its join.
    while not all(os.path.exists(f"../{each}/entered") for each in peers):
        await asyncio.sleep(0.01)
    while not os.path.exists("../stop"):
        last = page["db"].execute("select body from comments order by rowid desc limit 1").fetchone()
        comment = f"{uuid.uuid4().hex} answers {last[0].split()[0].decode() if last else 'nothing'}"
        await page["post"](comment.encode())
        os.write(1, f"{comment}\\n".encode())
        await asyncio.sleep(0.01)

async def main():
    site = eval(compile(recipe, "groups.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), page)
    await asyncio.gather(site, *(keep_posting() for _ in range(3)))

asyncio.run(main())
"""


def rows_of(folder):
    """Return a site's ids and comments, in the order in which it has stored them."""
    with contextlib.closing(sqlite3.connect(folder / "comments.db", timeout=60)) as db:
        return [(key, body.decode()) for key, body in db.execute("select id, body from comments order by rowid")]


def confirmed_by(folder):
    """Return the comments for which `post` has returned, in all runs of a site."""
    return (folder / "confirmed").read_text().splitlines()


@pytest.mark.timeout(300)
@pytest.mark.parametrize("stack", ["tcb-dynamic", "vcube-ps", "locamu"])
def test_each_confirmed_comment_is_in_every_database_once_and_after_its_cause(stack, tmp_path):
    chance = random.Random(SEED)
    peers = {name: f"{HOST}:{port}" for name, port in zip(NAMES, free_ports(len(NAMES)), strict=True)}
    folders = [tmp_path / name for name in NAMES]

    with ExitStack() as exits:

        def start(name):
            (tmp_path / name).mkdir(exist_ok=True)
            line = [sys.executable, "-c", SITE, CONSUMER, name, stack, json.dumps(peers)]
            with (tmp_path / name / "confirmed").open("a") as confirmed:
                site = SyncChild(line, cwd=tmp_path / name, stdout=confirmed)
            exits.callback(site.end)
            return site

        def let_all_post():
            goals = {folder: len(confirmed_by(folder)) + 10 for folder in folders}
            wait_until(lambda: all(len(confirmed_by(folder)) >= goal for folder, goal in goals.items()))

        def agree():
            assert [site.poll() for site in sites.values()] == [None] * len(NAMES)
            stored = [set(rows_of(folder)) for folder in folders]
            confirmed = {comment for folder in folders for comment in confirmed_by(folder)}
            return all(rows == stored[0] for rows in stored) and confirmed <= {body for _, body in stored[0]}

        sites = {name: start(name) for name in NAMES}
        for name in 2 * NAMES:
            let_all_post()
            time.sleep(chance.random() / 10)
            os.kill(sites[name].pid, signal.SIGKILL)
            assert sites[name].wait() == -signal.SIGKILL
            sites[name] = start(name)
        let_all_post()
        (tmp_path / "stop").touch()
        wait_until(agree)

    for folder in folders:
        seen = {"nothing"}
        for _, body in rows_of(folder):
            comment, _, cause = body.split()
            assert comment not in seen
            assert cause in seen
            seen.add(comment)
