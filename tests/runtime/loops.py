"""Waiting inside an event loop."""

from __future__ import annotations

import asyncio


async def until(condition, seconds=30):
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(0.01)
