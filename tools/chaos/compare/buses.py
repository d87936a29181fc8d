"""Play a plan of `chaos.buses` with default limits, and say what its programs have seen."""

from collections import defaultdict

from msgspec.structs import replace

from chaos.buses.members import World
from chaos.buses.run import run_world
from chaos.compare.outcome import SLACK_S, Outcome, count_objects
from chaos.groups.plan import Plan


def play(plan: Plan, timing: int) -> Outcome:
    """Run a plan. The limits that it names are private, so it runs without them."""
    costs: dict[str, float] = {}

    def at_rest(world: World) -> None:
        record = world.record
        costs["writes for a message"] = record.counts["writes"] / max(len(record.publications), 1)
        costs["objects that remain"] = count_objects(each.bus for each in world.processes)

    result, world = run_world(replace(plan, limits={}), timing, at_rest)
    history = world.record.history
    outcome = Outcome(result.failures, errors=history.errors, waits=history.waits, costs=costs, cpu_s=result.cpu_s)
    outcome = replace(outcome, circumstances=sorted(world.readers.admissions))
    return _with_warnings(_with_messages(outcome, world), world)


def _with_messages(outcome: Outcome, world: World) -> Outcome:
    """Add what the lasting readers have got. A message is settled if neither side was near its start or end."""
    record = world.record
    messages = {each.key: record.describe(bit) for bit, each in record.each(record.everything) if each.key}
    got = defaultdict[str, list[str]](list)
    settled = defaultdict[str, list[str]](list)
    since = {reader.life: reader.entered_at for reader in world.readers.lasting}
    for reader in world.readers.lasting:
        life = reader.life
        for _, each in record.each(reader.got):
            if each.key:
                got[life.name].append(each.key)
                began = max(reader.entered_at, since[each.life])
                ended = min(min(one.closing_at, one.ended_at) for one in (life, each.life))
                if began + SLACK_S < each.at < ended - SLACK_S:
                    settled[life.name].append(each.key)
    return replace(outcome, messages=messages, got=got, settled=settled, sent=[*messages])


def _with_warnings(outcome: Outcome, world: World) -> Outcome:
    """Add which closes have told of a possible loss, and which were quiet although a running reader lacks something."""
    record = world.record
    told = {}
    untold = []
    for life in record.lives:
        phrase = f"{life.label} is told of a loss by close"
        if life.end in ("warning", "error"):
            told[phrase] = life.last_words
        elif life.end == "quiet" and world.readers.are_lost(life.own, life.ended_at):
            untold.append(phrase)
    return replace(outcome, told=told, untold=untold)
