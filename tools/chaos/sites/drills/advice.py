"""Drills of what a store tells its operator about keys that need a home."""

import itertools
import string
from fnmatch import fnmatchcase
from typing import Final

from causalcast.store.engine.homes.contention import MAX_ADVICE
from causalcast.store.engine.homes.key_uses import MAX_PREFIXES
from chaos.sites.connection import as_dict, ask
from chaos.sites.drills.stage import Stage
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.operator import eventually
from chaos.sites.plan import ORDINARY

_UNNAMED_WRITE: Final = "redis.call('del','acode:a')"
USES: Final = (
    ("set acache:a 1", "incr acache:b", "mergeable", "acache:*", "written counted"),
    ("set anest:cache:1 1", "set anest:lock:1 1 nx", "mergeable", "anest:cache:*", "written"),
    ("get anest:cache:1", "get anest:lock:1", "needs-home", "anest:lock:*", "locked"),
    ("rpush ajobs:a 1", "lpop ajobs:a", "needs-home", "ajobs:*", "written popped"),
    ("set aleft:a 1", "mset aleft:a 1 aright:a 1", "needs-home", "aleft:*", "written together"),
    ("get acode:a", f"eval {_UNNAMED_WRITE} 0", "needs-home", "acode:*", "scripted"),
)
"""A command for each of two sites, and the verdict, the pattern and the uses that CAUSAL PREFIXES must then give."""


async def _advice(stage: Stage) -> dict[str, dict[str, str]]:
    reply = as_dict(await ask(stage.world, stage.chance.choice(stage.sites), "causal", "prefixes"))
    return {verdict: as_dict(reply[verdict]) for verdict in ("mergeable", "needs-home")}


async def ask_for_prefixes(stage: Stage) -> None:
    """CAUSAL PREFIXES has the uses of all sites, and calls no lock mergeable, however many prefixes there are."""
    site, other = stage.chance.sample(stage.sites, 2)
    await stage.send(site, *(command.split() for command, *_ in USES))
    await stage.send(other, *(command.split() for _, command, *_ in USES))
    advice = await _advice(stage)
    for *_, verdict, pattern, uses in USES:
        stage.expect("wrong advice", f"{pattern} among those {verdict}", advice[verdict].get(pattern), uses)
    lock = f"{ORDINARY}:many:lock:1"
    words = map("".join, itertools.product(string.ascii_lowercase, repeat=3))
    names = [f"{ORDINARY}:many:{word}:1" for word in itertools.islice(words, MAX_PREFIXES + 1)]
    await stage.send(site, ("set", lock, 1, "nx"), *(("del", name) for name in names))
    await stage.send(other, ("del", lock))
    wrong = [pattern for pattern in (await _advice(stage))["mergeable"] if fnmatchcase(lock, pattern)]
    stage.expect("wrong advice", f"the search for mergeable patterns of {lock}", wrong, [])


async def miss_a_home(stage: Stage) -> None:
    """INFO names a queue without a home that two sites pop, and none that a single site pops."""
    pair = stage.chance.sample(stage.sites, 2)
    shared = f"{ORDINARY}:popped-by-two"
    own = f"{ORDINARY}:popped-by-one"
    named: list[str] = []

    async def is_unnamed() -> bool:
        await stage.send(pair[0], ("lpop", own), ("rpoplpush", shared, f"{own}-taken"))
        await stage.send(pair[1], ("lpop", shared), ("lpop", f"{own}-taken"))
        named[:] = [(await stage.operator.info(site))["missing_homes"] for site in pair]
        return not any(shared in each or each.count("--home") >= MAX_ADVICE for each in named)

    if await eventually(stage.world, is_unnamed, PROGRESS_S):
        stage.ledger.fail("wrong advice", f"{pair} do not say that {shared} needs a home")
    stage.expect("wrong advice", f"the search for {own} in INFO", [each for each in named if own in each], [])
