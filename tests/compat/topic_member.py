"""A subscriber with a journal, for every release that has topics: `topic_member.py NAME OPTIONS`, with options in JSON.

It reads commands, and answers each with a line of JSON once its effect is in the journal. It closes at the input's end.

| Command | Answer |
|---|---|
| `subscribe` | nothing |
| `publish TEXT` | the message |
| `read TEXT ...` | the messages that it has read until it had all of these; a gap counts as a message |
| `receive N` | nothing, once N events wait unread |
"""

import asyncio
import json
import sys

import causalcast


def described(message):
    return {"text": message.payload.decode(), "origin": message.tag.origin, "id": getattr(message, "id", None)}


async def read(group, missing):
    messages = []
    while missing:
        event = await anext(group)
        if isinstance(event, causalcast.Delivered):
            messages.append(described(event.message))
            missing.discard(messages[-1]["text"])
        elif getattr(event, "missed", ()):
            messages.append({"text": "a gap"})
    return messages


async def main(name, options):
    async with causalcast.open(name, **json.loads(options)) as group:
        topic = group.topic("t")
        print("null", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            answer = None
            match line.split():
                case ["subscribe"]:
                    await topic.subscribe()
                case ["publish", text]:
                    answer = described(causalcast.Message(text.encode(), await topic.publish(text.encode()), topic="t"))
                case ["read", *texts]:
                    answer = await read(group, set(texts))
                case ["receive", count]:
                    while group.untaken < int(count):
                        await asyncio.sleep(0.02)
            await group.commit()
            print(json.dumps(answer), flush=True)


asyncio.run(main(*sys.argv[1:]))
