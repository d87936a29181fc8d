"""One run: the phases in their order, in any world."""

import asyncio
import contextlib

from chaos.sites import backups, drills, keys, merges
from chaos.sites.checks import Checks
from chaos.sites.connection import ask
from chaos.sites.examples import Examples
from chaos.sites.failover import Failover
from chaos.sites.faults import Faults
from chaos.sites.ledger import Ledger
from chaos.sites.library import Programs
from chaos.sites.liveness import Liveness
from chaos.sites.operator import Operator
from chaos.sites.oracle import CLIENTS, JudgedClient, Redis
from chaos.sites.plan import FAULT_SECONDS
from chaos.sites.workload import Client
from chaos.sites.world import World


async def run(world: World, ledger: Ledger, redis: Redis) -> None:
    """Carry out the ledger's plan. All that goes wrong with the store is noted in the ledger."""
    operator = Operator(world, ledger)
    faults = Faults(world, ledger, operator)
    checks = Checks(world, ledger, operator)
    programs = Programs(world, ledger)
    faults.prepare()
    async with asyncio.TaskGroup() as tasks:
        supervisors = [tasks.create_task(operator.supervise(site)) for site in ledger.plan.sites]
        if await operator.recover():
            if ledger.plan.drills in drills.BY_NAME:
                await _drill(world, ledger, operator, checks)
                checks.check_old_journals()
                checks.check_strict_place()
                await checks.check_emptied()
            else:
                await _work_and_check(world, ledger, redis, operator, faults, checks, programs)
        checks.check_logs()
        for supervisor in supervisors:
            supervisor.cancel()


async def _work_and_check(
    world: World,
    ledger: Ledger,
    redis: Redis,
    operator: Operator,
    faults: Faults,
    checks: Checks,
    programs: Programs,
) -> None:
    judged = [JudgedClient(world, ledger, redis, number) for number in range(CLIENTS)]
    clients = [Client(world, ledger, planned, number) for number, planned in enumerate(ledger.plan.clients)]
    examples = Examples(world, ledger)
    failover = Failover(world, ledger)
    await _create_groups(world, ledger)
    await _work_under_faults(world, ledger, operator, faults, failover, [*clients, *judged, programs])
    ledger.say("all is healed")
    if not await operator.recover():
        return
    await failover.judge_healed()
    if not await checks.check_data():
        return
    await checks.check_identities()
    checks.note_evictions()
    await operator.lift_limits()
    await _work_when_healed(world, ledger, clients, judged)
    await examples.play(checks.read_again)
    await merges.check(world, ledger, checks.read_again)
    checks.check_answers()
    checks.check_homes()
    await checks.check_groups()
    await checks.check_messages()
    if ledger.plan.drills:
        await _drill(world, ledger, operator, checks)
    await examples.judge()
    await examples.write_again()
    await programs.check()
    await checks.check_replay()
    checks.check_old_journals()
    checks.check_strict_place()
    await backups.check(world, ledger, operator)
    await checks.check_emptied()


async def _drill(world: World, ledger: Ledger, operator: Operator, checks: Checks) -> None:
    await checks.note_unchanging()
    await drills.run(world, ledger, operator)
    await checks.check_nothing_forgotten()


async def _create_groups(world: World, ledger: Ledger) -> None:
    plan = ledger.plan
    for prefix in plan.prefixes if "streams" in plan.features else ():
        await ask(world, plan.sites[-1], "xgroup", "create", f"{prefix}:stream", keys.GROUP, 0, "mkstream")


async def _work_when_healed(world: World, ledger: Ledger, clients: list[Client], judged: list[JudgedClient]) -> None:
    """Use new keys, so that something is judged whatever the faults have excused."""
    callers = clients[-len(ledger.plan.sites) :] if ledger.plan.homes else []
    await asyncio.gather(
        *(each.run_when_healed() for each in judged), *(client.use_homes_briefly() for client in callers)
    )
    if "backups" in ledger.plan.features and not ledger.backups:
        await backups.make(world, ledger, ledger.plan.sites[-1])
    if "streams" in ledger.plan.features:
        if not ledger.nothing_may_be_lost:  # a group may have gone with the disks that had it
            await _create_groups(world, ledger)
        await asyncio.gather(*(client.consume_briefly() for client in clients[:4]))


async def _work_under_faults(
    world: World,
    ledger: Ledger,
    operator: Operator,
    faults: Faults,
    failover: Failover,
    clients: list[Client | JudgedClient | Programs],
) -> None:
    """Let clients work while faults come and go. The outage begins among these, and is judged after them."""
    plan = ledger.plan
    ledger.say("the clients begin")
    until = world.now() + FAULT_SECONDS
    work = asyncio.gather(*(client.run(until) for client in clients), *map(faults.strike, plan.faults))
    if plan.outage is None:
        await work
        return
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(asyncio.shield(work), plan.outage.at)
    async with faults.outage(plan.outage) as broken:
        await work
        await Liveness(world, ledger, operator, failover, broken).judge()
