"""A member with state, or a replica, that runs on every release from 0.1.1 on: `member.py KIND NAME LISTEN [JOIN]`.

Each line of input is a method's name and arguments as JSON, and is answered by a line. It closes at the input's end.
"""

import asyncio
import json
import sys
import zlib

import causalcast
from causalcast import datatypes


def typed(value):
    """Return JSON that has one order, and differs for 1, 1.0, "1" and b"1"."""
    if isinstance(value, dict):
        return {repr(key): typed(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [*map(typed, value)]
    return f"the set {sorted(map(repr, value))}" if isinstance(value, set | frozenset) else repr(value)


class WithState:
    """A message is a row's key and value, or the key alone to delete it. The row `applied` counts the messages."""

    def __init__(self, name, **options):
        self.group = self.context = causalcast.open(name, apply=self.apply, **options)

    def apply(self, message):
        state, (key, *value) = self.group.state, message.payload.split(b" ", 1)
        state["applied"] = b"%d" % (int(state.get("applied", b"0")) + 1)
        if value:
            state[key.decode()] = value[0]
        else:
            del state[key.decode()]

    async def write(self, turn):
        own = f"{self.group.name}/{turn}".encode()
        for row in (b"/empty ", "/größe \0".encode(), b"/large " + own * 20_000, b"/gone 1", b"/gone"):
            tag = self.group.send(own + row)
        await self.group.replicated(tag, 1)

    async def read(self):
        rows = {key: [len(value), zlib.crc32(value)] for key, value in self.group.state.items()}
        return {"values": rows, "identity": self.group.identity}

    async def keepsakes(self):
        return {}

    async def redeem(self, keepsakes):
        return keepsakes


class Replica:
    """Every turn changes a value of every type, so that turns without a link between them conflict."""

    def __init__(self, name, **options):
        self.replica = self.context = datatypes.open(name, history=100, **options)

    async def write(self, turn):
        replica, name = self.replica, self.replica.group.name
        with replica.batch():
            for values in (replica, replica.map("outer").map("inner")):
                values.counter("counter").increment(turn + len(name))
                values.register("register").set({"by": name, "of": [turn, 0.5, None, True, b"\xff"]})
                values.multi_value_register("versions").set(f"{name} {turn}")
                values.cell("number").increment(turn + 0.25)
                values.cell("string").append(name[0])
                values.grow_only_set("grown").add(f"{name} {turn}")
                values.sorted_set("scores").increment(name, turn + 1)
                values.sequence("items").insert(0, [name, turn])
                values.text("text").insert(0, f"{name} é😀 {turn}, ")
                del values.text("text")[1:3]
        for wins in (False, True):
            elements, flag = (
                replica.set(f"set {wins}", remove_wins=wins),
                replica.flag(f"flag {wins}", disable_wins=wins),
            )
            elements.add(turn)
            (elements.add if name == "paris" else elements.discard)("contested")
            (flag.enable if name == "paris" else flag.disable)()
        replica.counter(f"short-lived {turn}").increment()
        replica.discard(f"short-lived {turn - 1}")
        await replica.replicated(1)

    async def read(self):
        return {"values": typed(self.replica.clone()), "identity": self.replica.group.identity}

    async def keepsakes(self):
        return await self.redeem({"token": self.replica.token()})

    async def redeem(self, keepsakes):
        await self.replica.wait_for(token := keepsakes["token"], timeout=30)
        return {"token": token, "values then": typed(self.replica.clone(token))}


async def main(kind, name, listen, *join):
    member = {"group": WithState, "replica": Replica}[kind](name, listen=listen, join=join, journal=f"{name}.journal")
    async with member.context:
        print("null", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            method, *arguments = json.loads(line)
            print(json.dumps(await getattr(member, method)(*arguments)), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
