"""The checks at the end of a run, when the store is whole again. They know the ledger, and what the sites answer."""

import asyncio
import contextlib
import dataclasses
import math
import re
import sqlite3
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

from causalcast.runtime.limits import DROP_LINK_S
from chaos.sites import keys
from chaos.sites.connection import Connection, Error, NoReplyError, ask
from chaos.sites.contents import DATABASES, Contents, Value, markers_in, read_all
from chaos.sites.ledger import Failure, Ledger
from chaos.sites.operator import Operator, eventually
from chaos.sites.plan import ORDINARY, STRICT, VOTED
from chaos.sites.world import World
from harness.linearizability import Call, judge

CONVERGE_S: Final = 25.0
NEAR_DEADLINE_S: Final = 3 * 3600
"""A nearer deadline may pass, or move with its home to another clock."""
EMPTY_STORE_BYTES: Final = 4096
"""What `used_memory` may be with no key."""
EMPTY_JOURNAL_ROWS: Final = 40
EMPTY_JOURNAL_BYTES: Final = 2 * 2**20
"""A journal that closes keeps up to 1 MiB of free pages."""

_DEFECT: Final = re.compile(r"defect|Traceback|after the same writes")
_OLD_JOURNAL: Final = re.compile(r"journal\.(recovery-\d+/journal|previous|kept-\w+\.journal)")
_STRICT_MARKER: Final = f"<{STRICT}_write".encode()
_MUST_BE_ZERO: Final = "keys{", "unsettled_keys", "unsettled_bytes", "backlog_bytes", "oldest_unstable_seconds"


def check_whole_transactions(contents: Contents, where: str) -> Failure | None:
    """Return a failure if a transaction, a script or the move of a large key is there in part."""
    for key, value in contents.items():
        name = key.removesuffix(".count")
        if keys.kind_of(name) in keys.COUNTED:
            count = int(contents[f"{name}.count"].content) if f"{name}.count" in contents else 0
            if count != len(markers_in(contents, name)):
                return Failure("torn transaction", f"{where}: {name} does not have the {count} elements that it counts")
        elif keys.kind_of(key) in ("renamed", "copied") and len(value.content) != keys.LARGE_ELEMENTS:
            return Failure("torn large key", f"{where}: {key} has {len(value.content)} elements")
    return None


class Checks:
    """The checks of one run. Each public method notes its failures in the ledger."""

    def __init__(self, world: World, ledger: Ledger, operator: Operator) -> None:
        self._world = world
        self._ledger = ledger
        self._operator = operator
        self._sites = ledger.plan.sites
        self._contents: Contents = {}
        """What the holders of each key last agreed on."""

    async def _require(self, look: Callable[[], Awaitable[Failure | None]], seconds: float = CONVERGE_S) -> bool:
        async def answered() -> Failure | None:
            try:
                return await look()
            except NoReplyError as error:
                return Failure("does not serve", str(error))

        if failure := await eventually(self._world, answered, seconds):
            self._ledger.fail(*failure)
        return not failure

    # ------------------------------------------------------------------ data

    async def check_data(self) -> bool:
        """Holders end equal, and have all that must survive. Returns whether they are equal."""
        if not await self._require(self._unserved) or not await self._require(self._inequality):
            return False
        for site in self._sites:
            await self._operator.wait_for_lost_writes(site)
        await self._require(self._loss)
        ledger = self._ledger
        ledger.counts["keys compared"] = len(self._contents)
        ledger.counts["writes that must survive"] = sum(map(ledger.must_survive, ledger.writes.values()))
        self._check_contents()
        self._check_sessions()
        return True

    async def read_again(self) -> bool:
        """Take note of what the holders agree on now. Returns whether they do."""
        return await self._require(self._unserved) and await self._require(self._inequality)

    async def note_unchanging(self) -> None:
        """Note the keys that the drills must leave as they are."""
        if any("journal.lost" in self._world.files(site) for site in self._sites):
            return  # a drill replays these writes
        if await self.read_again():
            seconds, _ = await ask(self._world, self._sites[0], "time")
            far_ms = 1000 * (int(seconds) + NEAR_DEADLINE_S)
            for key, value in self._contents.items():
                # docs/addons/store/conflicts.md: a group's counters begin anew in a file, such as a kept copy.
                may_be_recounted = value.type == "stream" and self._ledger.holder_lists.get(key[0])
                if value.outlasts(far_ms) and not may_be_recounted:
                    self._ledger.unchanging[key] = value

    async def check_nothing_forgotten(self) -> None:
        """The holders agree, and have every write that they had when they last agreed, and all `unchanging` keys."""
        ledger = self._ledger
        before = self._present()
        if not await self.read_again():
            return
        if lost := before - self._present():
            ledger.fail("write lost in a drill", str(ledger.writes[min(lost)]))
        ledger.counts["unchanging keys judged"] += len(ledger.unchanging)
        for key, value in ledger.unchanging.items():
            if (found := self._contents.get(key)) != value:
                ledger.fail("key changes by itself", f"{key} was {value!r:.300}, and is {found!r:.300}")

    async def _unserved(self) -> Failure | None:
        """Every site takes a write to each kind of key, and gets those of all others."""
        for site in self._sites:
            for prefix in self._ledger.plan.prefixes.replace(STRICT, ""):
                reply = await ask(self._world, site, "del", f"{prefix}:probe:{site}")
                if isinstance(reply, Error):
                    return Failure("does not serve", f"{site} answers a write to {prefix}:* with {reply}")
        for token in [await ask(self._world, site, "causal", "token") for site in self._sites]:
            for site in self._sites:
                if (reply := await ask(self._world, site, "causal", "after", token, 2000)) != "OK":
                    return Failure("does not converge", f"{site}: {reply}")
        return None

    async def _inequality(self) -> Failure | None:
        holders: dict[str, list[str]] = {}
        for name, column in (("homes", "sites"), ("places", "holders")):
            tables = [await self._operator.table(site, name) for site in self._sites]
            lists = [{prefix: row[column].split(",") for prefix, row in table.items()} for table in tables]
            if any(each != lists[0] for each in lists):
                return Failure("tables differ", f"CAUSAL {name.upper()} gives {lists}")
            holders = lists[0]
        views = {site: await read_all(self._world, site) for site in self._sites}
        self._contents = {}
        for key in sorted({key for view in views.values() for key in view}):
            wanted = holders.get(key[0], self._sites)
            if strangers := [site for site in self._sites if site not in wanted and key in views[site]]:
                return Failure("key outside its place", f"{strangers[0]} holds {key}")
            first = views[wanted[0]].get(key)
            for site in wanted:
                if first is None or views[site].get(key) != first:
                    values = "; ".join(f"{each} has {views[each].get(key)!r:.300}" for each in wanted)
                    return Failure("holders differ", f"{key}: {values}")
                self._contents[key] = first
        return None

    def _present(self) -> Counter[str]:
        names = {write.key for write in self._ledger.writes.values()}
        return Counter(marker for key in names for marker in markers_in(self._contents, key))

    async def _loss(self) -> Failure | None:
        ledger = self._ledger
        for attempt in range(2):
            for site in self._sites:
                ledger.note_lost_files(self._world.files(site))
                if (await self._world.metrics(site)).get("places_in_conflict"):
                    ledger.note_kept_copies(self._world.files(site))
            present = self._present()
            missing = [write for write in ledger.writes.values() if not present[write.marker]]
            lost = [
                write
                for write in missing
                if ledger.must_survive(write)
                and (write.marker not in ledger.listed or not self._may_be_listed(write.key))
            ]
            if not lost:
                ledger.counts["writes listed as lost"] = sum(write.marker in ledger.listed for write in missing)
                return None
            if not attempt and (failure := await self._inequality()):
                return failure
        prefixes = "".join(sorted({write.key[0] for write in lost}))
        is_placed = any(ledger.holder_lists.get(prefix) for prefix in prefixes)
        kind = "ordinary" if ORDINARY in prefixes else "placed" if is_placed else "homed"
        return Failure(f"{kind} write lost", f"{len(lost)} writes to [{prefixes}]:* are gone, such as {lost[0]}")

    def _may_be_listed(self, key: str) -> bool:
        return not self._ledger.identities_are_kept and not self._ledger.is_exact(key[0])

    def _check_contents(self) -> None:
        ledger = self._ledger
        for marker, count in self._present().items():
            write = ledger.writes[marker]
            if count > 1:
                ledger.fail("write repeated", f"{write} is there {count} times")
            if write.outcome == "refused":
                ledger.fail("refused write is there", str(write))
        if failure := check_whole_transactions(self._contents, "the store"):
            ledger.fail(*failure)
        for key, value in self._contents.items():
            is_expiring_lock = keys.kind_of(key) == "lock" and ledger.plan.locks_expire
            if (is_expiring_lock or keys.kind_of(key) in ("limiter", "expiring")) and value.deadline == -1:
                ledger.fail("expiry", f"{key} has lost its deadline")
            if keys.kind_of(key) == "fields" and -1 in value.more:
                ledger.fail("expiry", f"a field of {key} has lost its deadline")

    def _check_sessions(self) -> None:
        ledger = self._ledger
        present = self._present()
        logs = (text for site in self._sites for _, text in self._world.log(site))
        ledger.has_given_keys_back = any("restores the keys" in text for text in logs)
        for write, story in ledger.stale_reads:
            # docs/addons/store/placement.md: a write is given up once all sites that had it are gone.
            may_be_void = ledger.holder_lists.get(write.key[0]) and not ledger.identities_are_kept
            if present[write.marker] or not (may_be_void or ledger.is_missing_cause_allowed(write)):
                ledger.fail("stale read", story)

    # ------------------------------------------------------------------ homes and streams

    def note_evictions(self) -> None:
        """Note when a full backlog has first made a site evict another. Only the logs say that."""
        for site in self._sites:
            for at, text in self._world.log(site):
                if "evicts it and continues alone" in text:
                    self._ledger.note_possible_loss(at)

    def check_answers(self) -> None:
        """Replies equal Redis's, except between the first possible loss and the recovery."""
        ledger = self._ledger
        for at, is_healed in ledger.answers_at:
            ledger.counts["replies judged" if is_healed or at < ledger.first_loss_at else "replies excused"] += 1
        for wrong in ledger.wrong_answers:
            is_after_jump = wrong.rests_on_clocks and wrong.at >= ledger.first_clock_jump_at
            if wrong.is_healed or not (wrong.at >= ledger.first_loss_at or is_after_jump):
                ledger.fail("unlike Redis", wrong.story)

    def check_homes(self) -> None:
        """The calls on each lock, queue and counter are linearizable, for as long as the manual promises that.

        A history that is promised to its end gets a last look at what is left.
        """
        ledger = self._ledger
        calls = []
        for call in ledger.calls:
            until = ledger.linearizable_until(call.key)
            is_answered = call.ended < until
            if call.began < until:
                calls.append(call if is_answered else dataclasses.replace(call, ended=math.inf, reply=None))
            ledger.counts["calls judged" if is_answered else "calls unanswered or excused"] += 1
            ledger.counts["calls on locks judged"] += is_answered and keys.kind_of(call.key) == "lock"
        now = ledger.now()
        for key in dict.fromkeys(call.key for call in calls if ledger.linearizable_until(call.key) == math.inf):
            value = self._contents.get(key)
            if keys.kind_of(key) == "counter":
                calls.append(Call("incr", key, 0, now, ended=now, reply=int(value.content if value else 0) + 1))
            elif keys.kind_of(key) == "queue":
                for turn, element in enumerate([*map(int, value.content if value else ()), None]):
                    calls.append(Call("pop", key, 0, now + turn, ended=now + turn, reply=element))
        for key, verdict in judge(calls).items():
            ledger.counts["histories judged" if verdict is not None else "histories too hard"] += 1
            if verdict is False:
                answers = [(call.kind, call.reply, round(call.began, 2)) for call in calls if call.key == key]
                ledger.fail("not linearizable", f"{key}: {answers!r:.600}")

    async def check_groups(self) -> None:
        """A group skips no entry, and brings back none that was acknowledged. With a home it delivers each once.

        Where a fault may have lost writes, a delivery counts if its witness has survived.
        """
        ledger = self._ledger
        for prefix in ledger.plan.prefixes if "streams" in ledger.plan.features else ():
            key = f"{prefix}:stream"
            value = self._contents.get(key)
            if value is None or keys.GROUP not in value.more:
                ledger.fail("group lost", key)
                continue
            read = "xreadgroup", "group", keys.GROUP, "last", "streams", key, ">"
            if isinstance(reply := await ask(self._world, self._sites[-1], *read), Error):
                ledger.fail("does not serve", f"{self._sites[-1]} answers {read} with {reply}")
                continue
            self._check_group(key, value, {identifier for identifier, _ in reply[0][1]} if reply else set())

    def _check_group(self, key: str, value: Value, fresh: set[str]) -> None:
        """Judge the group of one stream. `fresh` has the entries that it has yet to deliver."""
        ledger = self._ledger
        pending = value.more[keys.GROUP][1]
        markers = set(markers_in(self._contents, key))
        deliveries = ledger.deliveries[key]
        lasting = [each for each in deliveries if ledger.nothing_may_be_lost or each.witness in markers]
        ledger.counts.update(
            {
                "groups judged": 1,
                "deliveries judged": len(lasting),
                "deliveries excused": len(deliveries) - len(lasting),
            }
        )
        delivered = {identifier for each in deliveries for identifier in each.identifiers}
        if skipped := {identifier for identifier, _ in value.content} - {*delivered, *pending, *fresh}:
            ledger.fail("entry skipped", f"{min(skipped)} of {key}")
        acknowledged = {identifier for each in lasting if each.is_acknowledged for identifier in each.identifiers}
        if back := acknowledged & {*pending, *fresh}:
            ledger.fail("acknowledged entry is back", f"{min(back)} of {key}")
        if key[0] == VOTED:
            until = math.inf if ledger.is_exact(VOTED) else ledger.first_loss_at
            counts = Counter(identifier for each in lasting if each.at < until for identifier in each.identifiers)
            if twice := [each for each, count in counts.items() if count + (each in fresh) > 1]:
                ledger.fail("entry delivered twice", f"{twice[0]} of {key}")

    async def check_messages(self) -> None:
        """A message that is published at any site reaches a subscriber at every site."""

        async def unheard() -> None:
            with contextlib.ExitStack() as connections:
                subscribers = [Connection(self._world, site) for site in self._sites]
                for subscriber in subscribers:
                    connections.callback(subscriber.close)
                    await subscriber.call("subscribe", "check")
                for site in self._sites:
                    await ask(self._world, site, "publish", "check", site)
                for subscriber in subscribers:
                    await subscriber.read(len(self._sites))

        # After a clock has jumped, messages seem too old until the sites have measured that clock anew.
        if await self._require(unheard):
            self._ledger.counts["messages judged"] += len(self._sites) ** 2

    # ------------------------------------------------------------------ afterwards

    async def check_replay(self) -> None:
        """Replaying the lost writes, twice, leaves the holders equal and repeats no write.

        Follows runbook.md#replay-lost-writes.
        """
        sites = [site for site in self._sites if "journal.lost" in self._world.files(site)]
        if not sites:
            return
        self._ledger.say(f"the operator replays the lost writes of {', '.join(sites)}")
        for site in sites * 2:
            await ask(self._world, site, "causal", "lost", "list")
            await ask(self._world, site, "causal", "lost", "replay", seconds=CONVERGE_S)
        if await self.read_again():
            for marker, count in self._present().items():
                if count > 1:
                    self._ledger.fail("write repeated by a replay", str(self._ledger.writes[marker]))

    async def check_identities(self) -> None:
        """No crash or cut has made a site give way and join anew. After one restore, none gives way to that site."""
        ledger = self._ledger
        renewed = [site for site in self._sites if (await self._operator.info(site)).get("identity") != site]
        if renewed and ledger.identities_are_kept:
            ledger.fail("identity lost", f"{renewed[0]} has joined anew")
        has_operator_chosen = ledger.given_up_at > 0
        is_one_restore = ledger.identity_losses == ["restore disk"] and "backlog evicts" not in ledger.plan.features
        if renewed and is_one_restore and not has_operator_chosen:
            (restored,) = (rollback.site for rollback in ledger.rollbacks if rollback.cause == "restore")
            if restored not in renewed:
                ledger.fail("wrong side gives way", f"{renewed[0]} has given way to {restored}, which was restored")

    def check_old_journals(self) -> None:
        """A site still has the journal from before each time that it has joined anew on its present disk."""
        ledger = self._ledger
        for site in self._sites:
            replacements = [each.at for each in ledger.rollbacks if each.site == site and each.cause != "power"]
            since = max(replacements, default=0)
            joins = sum(at > since and "its old journal is now" in text for at, text in self._world.log(site))
            kept = list(filter(_OLD_JOURNAL.fullmatch, self._world.files(site)))
            ledger.counts["old journals judged"] += joins
            if len(kept) < joins:
                ledger.fail("old journal lost", f"{site} has joined anew {joins} times, and has {kept}")

    def check_logs(self) -> None:
        """No site has logged a defect or a difference."""
        for site in self._sites:
            for _, text in self._world.log(site):
                if _DEFECT.search(text):
                    self._ledger.fail("alarm in a log", f"{site}: {text}")

    def check_strict_place(self) -> None:
        """A site that was never listed for the strict place has none of its values, in plain or sealed."""
        holders = self._ledger.plan.places.get(STRICT)
        for site in self._sites if holders else ():
            self._ledger.counts["sites searched for a strict place"] += site not in (holders or ())
            if site not in (holders or ()) and self._world.has_received(site, _STRICT_MARKER):
                self._ledger.fail("strict place leaks", f"{site} has received a value of {STRICT}:*")

    async def check_emptied(self) -> None:
        """Once all keys are deleted, the memory and the backlog are free again, and the journals are small."""

        async def leftovers() -> Failure | None:
            for site in self._sites:
                await self._delete_all(site)
            await asyncio.sleep(0.5)
            for site in self._sites:
                metrics = await self._world.metrics(site)
                left = {name: value for name, value in metrics.items() if name.startswith(_MUST_BE_ZERO) and value}
                if left or metrics.get("used_memory", 0) > EMPTY_STORE_BYTES:
                    return Failure("leftovers", f"{site} has {left}, and used_memory {metrics.get('used_memory')}")
            return None

        await ask(self._world, self._sites[0], "function", "flush")
        if await self._require(leftovers):
            await self._check_journals()
            self._ledger.counts["emptied stores judged"] += 1

    async def _delete_all(self, site: str) -> None:
        if self._ledger.plan.seed % 2:
            await ask(self._world, site, "flushall")
            return
        # These are only the keys that show, so the sites must remove the expired ones by themselves.
        with contextlib.closing(Connection(self._world, site)) as connection:
            for database in DATABASES:
                _, names = await connection.pipeline(("select", database), ("keys", "*"))
                if not isinstance(names, Error):
                    await connection.pipeline(*(("del", name) for name in sorted(names)), seconds=CONVERGE_S)

    async def _check_journals(self) -> None:
        async def some_run() -> bool:
            return any(map(self._world.is_running, self._sites))

        # Removals go in steps, and the link to a former site keeps its frames for a while.
        await asyncio.sleep(DROP_LINK_S)
        with contextlib.ExitStack() as down:
            for site in self._sites:
                down.enter_context(self._operator.kept_down(site))
                self._world.terminate(site)
            if await eventually(self._world, some_run, CONVERGE_S):
                self._ledger.fail("does not end", f"a site still runs {CONVERGE_S:g} s after SIGTERM")
                return
            for site in self._sites:
                files = self._world.files(site)
                rows = _rows(files["journal"])
                size = len(files["journal"]) + len(files.get("journal-backlog", b""))
                if len(rows) > EMPTY_JOURNAL_ROWS or size > EMPTY_JOURNAL_BYTES:
                    text = f"the journal of {site} has {size:,} bytes and {len(rows)} rows, such as {rows[-5:]}"
                    self._ledger.fail("leftovers in a journal", text)


def _rows(journal: bytes) -> list[bytes]:
    """Return the names of the rows in a closed journal, as `sqlite3` shows them."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "journal").write_bytes(journal)
        with contextlib.closing(sqlite3.connect(f"file:{folder}/journal?immutable=1", uri=True)) as connection:
            return [name for (name,) in connection.execute("SELECT key FROM state ORDER BY key")]
