"""Faults that are planted in a copy of the product, to show that the simulator finds them.

`python -m chaos.sites.planted` tries each on aimed plans, until one fails in a way that it does not without the
fault. The status is 1 if a fault stays unfound. Names as arguments choose some of the faults.
"""

import argparse
import itertools
import os
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from chaos.planting import PRODUCT, outcomes, plant
from chaos.sites.plan import ALL_DRILLS, draw

MOST_SEEDS: Final = 40


class Planted(NamedTuple):
    """One fault: in `file`, the text `wrong` takes the place of `right`. Its plans have no other features."""

    name: str
    file: str
    right: str
    wrong: str
    features: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    drills: str = ALL_DRILLS


PLANTED: Final = (
    # Sentinel
    Planted(
        "former-master-keeps-its-clients",
        "store/engine/coordination/sentinel.py",
        "self._close_clients(clients, after=before)",
        "pass",
        faults=("isolate",),
        drills="",  # Sentinel is not asked before drills
    ),
    Planted(
        "healthy-site-closes-before-a-reply",
        "store/engine/coordination/sentinel.py",
        "client.dismiss()",
        "client.close()",
        features=("homes",),
        drills="closing.return_beside_writers",
    ),
    Planted(
        "blocked-pipeline-is-closed-half-answered",
        "store/server/clients/connection.py",
        "elif self.block is not None and self.pipeline_wrote:",
        "elif False:",
        drills="closing.return_beside_writers",
    ),
    # WAIT
    Planted(
        "wait-covers-only-the-last-write",
        "store/engine/places/session.py",
        "    session.latest = write\n",
        "    session.latest = write\n    session.writes.clear()\n",
        features=("places",),
        drills="places.stop_a_holder",
    ),
    Planted(
        "wait-forgets-a-write-that-a-holder-lacks",
        "store/engine/places/session.py",
        " and is_complete(write):",
        ":",
        features=("places",),
        drills="places.stop_a_holder",
    ),
    Planted(
        "wait-forgets-a-write-when-asked-again",
        "store/engine/places/session.py",
        "session.count) < session.count",
        "session.count + 1) <= session.count",
        features=("places",),
        drills="places.stop_a_holder",
    ),
    Planted(
        "wait-never-forgets-a-write",
        "store/engine/places/session.py",
        "write.is_forgotten_by_wait = True",
        "continue",
        features=("places",),
        drills="places.stop_a_holder",
    ),
    # Flow control
    Planted(
        "slow-site-stops-writes",
        "runtime/hosts/tcb/flow.py",
        "= not host.settings.replicates_state",
        "= True",
        drills="bounds.outrun_a_slow_site",
    ),
    # The journal
    Planted(
        "journal-tail-is-not-synced",
        "runtime/journal/tail.py",
        "            sync_data(self._file)  # on Linux",
        "            pass  # on Linux",
        faults=("power loss",),
    ),
    Planted(
        "journal-reply-before-sync",
        "runtime/journal/journal.py",
        "return self.synced() if self._durable or self._writer.behind else None",
        "return None",
        faults=("slow disk", "crash in a sync"),
    ),
    Planted(
        "journal-message-before-sync",
        "runtime/hosts/durable/host.py",
        "self.mesh.barrier = journal.barrier",
        "self.mesh.barrier = lambda: journal.barrier() and None",
        faults=("crash in a sync", "slow disk"),
    ),
    Planted(
        "journal-failed-sync-counts",
        "runtime/journal/writer.py",
        'its inputs are written again: %s", self._tail.path, error)\n            raise',
        'its inputs are written again: %s", self._tail.path, error)',
        faults=("failed sync",),
    ),
    Planted(
        "journal-drops-last-volume",
        "runtime/journal/journal.py",
        "left = self._left()",
        "left = self._left()[:-1]",
        faults=("kill",),
    ),
    Planted(
        "journal-keeps-deleted-rows",
        "runtime/journal/database.py",
        "            if gone:\n",
        "            if False:\n",
        faults=("terminate",),
    ),
    # Forks and lost writes
    Planted(
        "fork-is-not-noticed",
        "protocols/tcb/forks.py",
        "    outcomes = zip(_failed_tests(mine)",
        "    return ForkVerdict.AGREE\n    outcomes = zip(_failed_tests(mine)",
        faults=("restore disk",),
    ),
    Planted(
        "fork-wrong-side-gives-way",
        "protocols/tcb/forks.py",
        "return ForkVerdict.YIELD if i_fail else ForkVerdict.PREVAIL",
        "return ForkVerdict.PREVAIL if i_fail else ForkVerdict.YIELD",
        faults=("restore disk",),
    ),
    Planted(
        "fork-loses-without-a-list",
        "runtime/hosts/tcb/lost.py",
        "    earlier = [",
        "    listed = listed[: len(listed) // 2]\n    earlier = [",
        faults=("evict",),
    ),
    Planted(
        "fork-replays-twice",
        "store/engine/coordination/replay.py",
        "self._replica.mark_replayed(header.lost)",
        "pass",
        faults=("evict",),
    ),
    Planted(
        "journal-syncs-into-a-lost-file",
        "runtime/journal/lock.py",
        "return error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ESTALE)",
        "return False",
        faults=("kill",),
    ),
    Planted(
        "journal-is-restored-without-its-tail",
        "runtime/journal/reading.py",
        "yield from entry.rows.items()",
        "pass",
        faults=("kill",),
    ),
    Planted(
        "backlog-refuses-removals",
        "store/engine/engine.py",
        "is_removal = entry is not None and not entry.needs_backlog",
        "is_removal = False",
        faults=("kill",),
    ),
    # Homes
    Planted(
        "home-answers-before-majority",
        "store/engine/homes/terms.py",
        "if self.single or self.is_majority(staged.voters)]",
        "]",
        ("homes",),
        ("isolate",),
    ),
    Planted(
        "home-never-fails-over",
        "store/engine/homes/terms.py",
        "if self.is_majority(log.suspicions):",
        "if len(log.suspicions) == len(self.sites):",
        ("homes",),
        ("cut",),
    ),
    Planted(
        "home-runs-request-twice",
        "store/engine/homes/direct.py",
        "if (origin, request.number) in self._taken:\n            return False",
        "if (origin, request.number) in self._taken:\n            return True",
        ("homes",),
        ("slow link",),
    ),
    Planted(
        "home-change-ends-all-logs",
        "store/engine/homes/directory.py",
        "if home != renewed and self._may_go_on(home)}",
        "if False}",
        ("exact",),
        ("stalled change",),
    ),
    Planted(
        "home-change-closes-no-key",
        "store/engine/homes/changes.py",
        'home_in(table.homes, key, tag if table.covers_tags else b"") == home for',
        "True for",
        ("homes",),
        ("stalled change",),
    ),
    Planted(
        "home-moves-far-deadlines",
        "store/engine/homes/staging.py",
        "far = masters_now + DRIFT * abs(lead)",
        "far = 2**50",
        ("homes", "skewed clocks", "expiry"),
        ("kill",),
    ),
    Planted(
        "home-keeps-an-abandoned-pop",
        "store/engine/remote/taking.py",
        "await self._put_back(request.database, key, args)",
        "pass",
        ("homes",),
        ("kill",),
    ),
    # Places
    Planted(
        "place-is-given-up-unshown",
        "store/engine/places/moving.py",
        "self._custody.changed(change, before)",
        "pass",
        ("places",),
        ("kill",),
    ),
    Planted(
        "place-ignores-a-wider-pattern",
        "store/engine/places/table.py",
        "return next(same, None) or next(wider, None)",
        "return next(same, None)",
        ("places",),
        ("kill",),
    ),
    Planted(
        "place-drops-a-copy-in-conflict",
        "store/engine/places/custody.py",
        "return not label.digest",
        "return True",
        ("places",),
        ("kill",),
    ),
    Planted(
        "place-move-misses-late-writes",
        "store/engine/places/moving.py",
        "self._written.update(Digests(self._keyspace).written(payload).names)",
        "pass",
        ("places",),
        ("change place", "slow link"),
    ),
    Planted(
        "place-serves-before-session-arrives",
        "store/engine/remote/calls.py",
        "while any(seen.get(origin, 0) < count for origin, count in cut.items()):",
        "while False:",
        ("places",),
        ("cut", "slow link"),
    ),
    Planted(
        "place-reaches-every-site",
        "store/server/replication/sender.py",
        "applied=True, to=to, sealed=sealed)\n        except",
        "applied=True)\n        except",
        ("strict place",),
        ("cut",),
    ),
    Planted(
        "place-strict-travels-sealed",
        "store/engine/places/sealing.py",
        "for each in table.places if each.holders not in strict}",
        "for each in table.places}",
        ("strict place",),
        ("cut",),
    ),
    Planted(
        "place-ready-without-keys",
        "store/server/peers/readiness.py",
        "self._place_duties.unmet_duty() or ",
        "",
        ("places",),
        ("replace disks",),
    ),
    # Expiry
    Planted(
        "expiry-removes-nothing",
        "store/engine/keys/expiry.py",
        "            self._databases.of(name).remove_expired(key_of(name))\n",
        "",
        ("expiry",),
        ("cut",),
    ),
    Planted(
        "expiry-is-lost-in-a-conflict",
        "store/data/forms/key.py",
        "if write.deadline is not None and not void:",
        "if write.deadline is not None and not void and not context.missed:",
        ("expiry",),
        ("cut", "slow link"),
    ),
    Planted(
        "expiry-persist-is-ignored",
        "store/commands/generic/keys.py",
        "    client.db.expire(args[1], NEVER)\n",
        "",
        ("expiry",),
        ("cut",),
    ),
    # Streams
    Planted(
        "stream-skips-late-entries",
        "store/data/types/groups.py",
        "bounds = self.lanes.get(lane) or [self.floor]\n        gaps = []",
        "bounds = [self.last]\n        gaps = []",
        ("streams",),
        ("cut",),
    ),
    Planted(
        "stream-delivery-beats-xack",
        "store/data/types/groups.py",
        "        if ACKNOWLEDGED in values:\n",
        "        values = [each for each in values if each]\n        if not values:\n",
        ("streams",),
        ("isolate",),
    ),
    Planted(
        "stream-group-stays-behind",
        "store/commands/types/stream_groups.py",
        "    deliver(stream, position, ids)\n",
        "    deliver(stream, position, ids[:-1] or ids)\n",
        ("streams", "homes"),
        ("kill",),
    ),
    # Wrong answers on which all sites agree
    Planted(
        "answer-hincrby-stores-another-sum",
        "store/commands/types/hashes.py",
        "client.db.add(args[1], Hash, args[2], amount)",
        "client.db.add(args[1], Hash, args[2], amount + 1)",
        faults=("slow link",),
    ),
    Planted(
        "answer-watch-misses-writes",
        "store/engine/homes/versions.py",
        "return max(last, self._floor) > since",
        "return False",
        ("exact",),
        ("slow link",),
    ),
    Planted(
        "answer-time-out-needs-no-barrier",
        "store/engine/homes/reading.py",
        "if client.is_last_attempt or not any(",
        "if True or not any(",
        ("exact",),
        ("slow link",),
    ),
    Planted(
        "answer-read-needs-no-barrier",
        "store/engine/homes/reading.py",
        "if terms.log.applied >= highest and",
        "if True and",
        ("exact",),
        ("slow link",),
    ),
    Planted(
        "answer-watch-needs-no-barrier",
        "store/engine/homes/reading.py",
        "if not is_checked_by_leader:",
        "if False:",
        ("exact",),
        ("slow link",),
    ),
    Planted(
        "answer-exact-home-loads-no-code",
        "store/engine/homes/staging.py",
        "is not None and self.home == self._directory.exact_home",
        "is not None and self.home != self._directory.exact_home",
        ("exact",),
        ("slow link",),
    ),
    Planted(
        "answer-prolonged-key-is-not-repaired",
        "store/data/replication/repair.py",
        "if is_deliberate and stated.kind",
        "if False and stated.kind",
        faults=("cut",),
    ),
    # The library's data types
    Planted(
        "library-replicated-waits-for-nothing",
        "datatypes/replica.py",
        "                await self._replicated(quorum)\n",
        "                pass\n",
        ("library",),
        ("power loss", "slow disk"),
    ),
    Planted(
        "recovery-overwrites-its-folder",
        "store/server/recovery/folders.py",
        "if path is None or RecoveryFolder(path).journal.exists() or ",
        "if path is None or ",
        faults=("resync", "resync", "resync", "resync"),
    ),
    # Sessions and backups
    Planted(
        "session-token-is-ignored",
        "store/commands/sites/causal.py",
        'return "OK" if engine.replica.covers(token) else Wait(caught_up)',
        'return "OK"',
        faults=("isolate",),
    ),
    Planted(
        "backup-is-torn",
        "store/server/recovery/backups.py",
        "            self._snapshot.record(written)",
        "            pass",
        ("backups",),
        ("backup", "backup", "backup"),
    ),
    # What only a drill finds
    Planted(
        "journal-forgets-a-take",
        "runtime/journal/journal.py",
        "self.log.append(Done(1) if entry == _ONE_DONE else Taken(entry))",
        "pass",
    ),
    Planted(
        "journal-starts-without-its-tail",
        "runtime/journal/journal.py",
        "if file.has_tail:",
        "if False:",
    ),
    Planted(
        "exact-pipeline-ignores-select",
        "store/engine/remote/requests.py",
        'if any(args[0].lower() == b"select" for args in request.commands):',
        "if False:",
        features=("exact",),
    ),
    Planted(
        "exact-refusal-leaves-the-transaction-open",
        "store/engine/homes/reading.py",
        'if entry.name == "exec":',
        "if False:",
        features=("exact",),
    ),
)


def search(planted: Planted, most_seeds: int = MOST_SEEDS) -> str:
    """Return how a fault was found, or nothing."""
    drawn = (draw(seed, planted.features, planted.faults, other_features=False) for seed in itertools.count(1))
    cheapest = (replace(plan, drills=planted.drills) for plan in drawn if len(plan.sites) == 3)
    plans = list(itertools.islice(cheapest, most_seeds))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        plant(planted, folder)
        files = [folder / f"{plan.seed}.json" for plan in plans]
        for plan, file in zip(plans, files, strict=True):
            file.write_bytes(msgspec.json.encode(plan))
        tried = 0
        while tried < len(files):
            passed, kinds = _first_failure(files[tried:], folder)
            tried += passed + 1
            if kinds and (new := kinds - _first_failure([files[tried - 1]], PRODUCT.parent)[1]):
                return f"by plan {tried} of {most_seeds}: {'; '.join(sorted(new))}"
    return ""


def _first_failure(plans: list[Path], product: Path) -> tuple[int, set[str]]:
    """Run plans with the package in `product`. Returns how many pass, and the kinds of failure of the next."""
    for passed, outcome in enumerate(outcomes(product, "--until-failure", *plans)):
        if outcome["failures"]:
            return passed, set(outcome["failures"])
    return len(plans), set()


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m chaos.sites.planted", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="the beginning of a fault's name, such as `home`")
    parser.add_argument("--seeds", type=int, default=MOST_SEEDS, help="the most that are tried for each fault")
    options = parser.parse_args()
    chosen = [each for each in PLANTED if each.name.startswith(tuple(options.names or [""]))]
    if not chosen:
        parser.error(f"no fault has such a name; there are {', '.join(each.name for each in PLANTED)}")

    def is_found(planted: Planted) -> bool:
        how = search(planted, options.seeds)
        print(f"{planted.name}: {f'found {how}' if how else 'NOT FOUND'}", flush=True)
        return bool(how)

    with ThreadPoolExecutor(os.cpu_count()) as pool:
        found = sum(pool.map(is_found, chosen))
    print(f"{found} of {len(chosen)} planted faults were found")
    return int(found < len(chosen))


if __name__ == "__main__":
    sys.exit(main())
