"""The ways in which administrators and their tools write a file. Each takes `seconds` in all."""

import asyncio
import os
from functools import partial

private = partial(os.open, mode=0o600)


def replace(path, text):
    draft = path.with_suffix(".new")
    draft.touch(0o600)
    draft.write_text(text)
    draft.replace(path)


async def rename(path, text, seconds):
    await asyncio.sleep(seconds)
    replace(path, text)


async def redirect(path, text, seconds):
    """As `generate > FILE`, whose buffer is flushed within a line."""
    with open(path, "w", opener=private) as file:
        for part in (text[: len(text) // 2], text[len(text) // 2 :]):
            await asyncio.sleep(seconds / 2)
            file.write(part)
            file.flush()


async def append(path, text, seconds):
    """As a loop of `mosquitto_passwd` or `echo >>`, which closes the file after each line."""
    lines = text.splitlines(keepends=True)
    for number, line in enumerate(lines):
        with open(path, "a" if number else "w", opener=private) as file:
            file.write(line)
        await asyncio.sleep(seconds / len(lines))


async def recreate(path, text, seconds):
    """The old file is moved away as a backup, so the new one has another inode from its first line on."""
    path.replace(path.with_suffix(".old"))
    await append(path, text, seconds)


async def delete_first(path, text, seconds):
    path.unlink()
    await asyncio.sleep(seconds / 2)
    await redirect(path, text, seconds / 2)


WAYS = (rename, redirect, append, recreate, delete_first)
