"""A state of counters for the tests of overlays with `apply` and `merge`."""

import pytest

each_stack = pytest.mark.parametrize("stack", ["pc", "prc", "cptcast"])


def larger(key, mine, theirs):
    return max(mine, theirs, key=lambda row: int(row.split()[0]))


def counting(peer, merge=larger):
    """A message `KEY PADDING` adds 1 to a row of its writer, so a message that is applied twice shows."""

    def apply(message):
        key, _, padding = message.payload.partition(b" ")
        row = f"{key.decode()} of {message.tag.origin}"
        state = peer.group.state
        state[row] = b"%d %s" % (int(state.get(row, b"0").split()[0]) + 1, padding)

    return {"apply": apply, "merge": merge}


def total(peer):
    return sum(int(row.split()[0]) for row in peer.group.state.values())


async def start(fleet, disks, name, join=("seed",), merge=larger, **options):
    def with_journal(peer):
        def load():
            peer.loaded = total(peer)

        peer.process.machine.disk = disks[name]
        return counting(peer, merge) | {"journal": disks[name].folder / "journal", "load": load}

    return await fleet.start(name, join, with_options=with_journal, **options)


def lose_power(fleet, *peers):
    for peer in peers:
        fleet.kill(peer)
        peer.process.machine.disk.lose_power()
