"""Jepsen's histories, as EDN, JSON or lines of its log.

Operations are maps with `type` (invoke, ok, fail, info), `process`, `f` and `value`. A process is a session; without
processes each completed operation is a session of its own. An operation that is `fail` did not happen; one that is
`info`, or was invoked and never completed, may have happened at any later time. Understood are:

- transactions of `[r key value]`, `[w key value]` (registers) or `[append key element]` (lists), whatever `f` is;
  with `f` `read` and `write` instead of `txn` this is the workload for long forks;
- `add` and `read` of a set, and `write`, `read` and `cas` of a register: of one, or of many with values `[key value]`;
- Maelstrom's `broadcast`, which is `add`, and `read-init`, which is `read`.
"""

import itertools
import json
import mmap
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeGuard

import msgspec

from causalcast.audit.histories.edn import read_edn
from causalcast.audit.histories.forms import BrokenOperation, forms
from causalcast.audit.histories.history import FAILED, MAYBE, OK, ClientHistory, KeyRead, KeyWrite, Loaded, Model
from causalcast.trace.importers.items import process_name

_STATUS: Final = {"ok": OK, "info": MAYBE, "fail": FAILED}
_SIMPLE: Final = ("read", "write", "add", "cas")
_SYNONYMS: Final = {"broadcast": "add", "read-init": "read"}
_SAMPLE: Final = 10_000
"""Operations by which the shape of a history is told."""
type _Steps = list[KeyWrite | KeyRead]


@dataclass(frozen=True, slots=True)
class _JepsenOperation:
    """One map of a history: an invocation, or the completion of an operation."""

    line: int
    type: str
    process: str | None
    f: str
    value: Any
    broadcast: bool
    final: bool

    @property
    def of_nemesis(self) -> bool:
        return "nemesis" in (self.process or "").lower()


def read_jepsen(maps: Iterable[tuple[int, dict[str, Any]] | BrokenOperation]) -> Loaded:
    """Read a history from the line and the fields of each operation."""
    operations = map(_operation, maps)
    first = list(itertools.islice(operations, _SAMPLE))
    reader = _JepsenReader([each for each in first if isinstance(each, _JepsenOperation) and not each.of_nemesis])
    for operation in itertools.chain(first, operations):
        reader.take(operation)
    return reader.finish()


def value_text(edn: str) -> str | None:
    """Return a value that the user wrote, in EDN or JSON, as a history stores it; `None` for nothing.

    Raises:
        ValueError: it is not one value.
    """
    value = None if edn.strip() == "null" else read_edn(edn)
    return None if value in (None, []) else _text(value)


def _operation(found: tuple[int, dict[str, Any]] | BrokenOperation) -> _JepsenOperation | BrokenOperation:
    """Return the fields of a map as an operation, with Maelstrom's names translated into Jepsen's."""
    if isinstance(found, BrokenOperation):
        return found
    line, fields = found
    try:
        process = fields.get("process")
        f = _word(fields.get("f"))
        name = None if process is None else process_name(process) or _text(process)
        kind = _word(fields.get("type"))
        final = fields.get("final?") is True
    except (ValueError, RecursionError) as error:
        return _broken(line, error)
    return _JepsenOperation(line, kind, name, _SYNONYMS.get(f, f), fields.get("value"), f == "broadcast", final)


def _broken(line: int, error: Exception) -> BrokenOperation:
    return BrokenOperation(line, "nested too deeply" if isinstance(error, RecursionError) else str(error))


def maps_in(text: mmap.mmap, *, edn: bool) -> Iterator[tuple[int, dict[str, Any]] | BrokenOperation]:
    """Yield the line and the fields of each operation of a history in EDN or JSON."""
    for found in forms(text, edn=edn):
        if isinstance(found, BrokenOperation):
            yield found
            continue
        line, form = found
        try:
            fields = read_edn(form.decode()) if edn else msgspec.json.decode(form)
            if not isinstance(fields, dict):
                raise ValueError("no map")
            yield line, fields
        except (ValueError, msgspec.DecodeError, RecursionError) as error:
            yield _broken(line, error)


class _JepsenReader:
    """Pairs invocations with their completions, and adds them to a history as transactions.

    `pending` has the open invocation of each process. `finish` adds those that never completed as `MAYBE`.
    """

    def __init__(self, sample: Sequence[_JepsenOperation]) -> None:
        self.loaded = Loaded(ClientHistory("register"))
        self.keyed = _has_tuples(sample)
        self.timed = any(each.type == "invoke" for each in sample)
        """Whether lines are in the order of time, so that no read sees what is invoked below it."""
        self.model: Model | None = None
        self.pending: dict[str, _JepsenOperation] = {}
        self.invoked: dict[str, list[_JepsenOperation]] = {}
        """Invocations without a process, by what they write."""
        self.nameless = 0
        self.others = 0
        self.last_write = 0
        self.last_reads: dict[str | None, tuple[_JepsenOperation, int | None]] = {}
        """For each process: the invocation of its last read, and the read's transaction if it succeeded."""

    def take(self, operation: _JepsenOperation | BrokenOperation) -> None:
        """Process the next map of the history."""
        since = operation.line if self.timed else 0
        if isinstance(operation, BrokenOperation):
            self.loaded.reject(operation.line, operation.reason, since=since)
        elif operation.of_nemesis or self._is_remark(operation):
            self.others += 1
        elif operation.type == "invoke":
            self._invoke(operation)
        elif operation.type not in _STATUS:
            reason = f"type is {operation.type[:40]!r}, not invoke, ok, fail or info"
            self.loaded.reject(operation.line, reason, self._keys(operation.f, operation.value), since)
        elif operation.process is None:
            waiting = self.invoked.get(self._written(operation))
            self._complete(operation, waiting.pop() if waiting else None)
        else:
            self._complete(operation, self.pending.pop(operation.process, None))

    def finish(self) -> Loaded:
        """Complete the open invocations as `MAYBE`, find the final reads, and return the history."""
        for begun in itertools.chain(self.pending.values(), *self.invoked.values()):
            self._complete(begun, begun)
        self._find_final_reads()
        notes = self.loaded.history.notes
        if self.keyed:
            notes.append("Values are pairs, and were read as [key value].")
        if self.nameless:
            notes.append("Operations name no process: each is a session of its own.")
        if self.others:
            notes.append(f"{self.others} operations of no client (nemesis and such) were left out.")
        return self.loaded

    def _find_final_reads(self) -> None:
        """Take the reads that are marked as final; without any, each process's last one after the last write."""
        last = [(begun, txn) for begun, txn in self.last_reads.values() if begun.final]
        last = last or [(begun, txn) for begun, txn in self.last_reads.values() if begun.line > self.last_write]
        self.loaded.history.final = [txn for _, txn in last if txn is not None]
        self.loaded.history.unfinished = sorted(begun.line for begun, txn in last if txn is None)

    def _is_remark(self, operation: _JepsenOperation) -> bool:
        """Return whether a named process reports something that it did not invoke and no client does."""
        name = operation.process or "0"
        client = name.isdigit() or name in self.pending or name in self.loaded.history.sessions
        return operation.type == "info" and not (client or operation.f in _SIMPLE or _is_group(operation.value))

    def _invoke(self, operation: _JepsenOperation) -> None:
        if operation.process is None:
            self.invoked.setdefault(self._written(operation), []).append(operation)
            return
        if (begun := self.pending.get(operation.process)) is not None:
            reason = f"process {operation.process} begins an operation before the one of line {begun.line} has ended"
            self.loaded.reject(operation.line, reason, self._keys(begun.f, begun.value), begun.line)
        self.pending[operation.process] = operation

    def _complete(self, operation: _JepsenOperation, begun: _JepsenOperation | None) -> None:
        """Add an operation that has ended to the history, or set it aside. `begun` is its invocation, if known."""
        status = _STATUS.get(operation.type, MAYBE)
        echoed = status == OK and (operation.value is not None or operation.f == "read")
        value = operation.value if echoed or begun is None else begun.value
        try:
            model, steps = self._steps(operation.f, value, status)
            if model is not None and self.model not in (None, model):
                raise ValueError(f"operations of a {model} in a history of {self.model}s")
        except (ValueError, RecursionError) as error:
            keys = [] if status == FAILED else self._keys(operation.f, value)
            self.loaded.reject(operation.line, str(error), keys, begun.line if begun else 0)
            return
        history = self.loaded.history
        history.broadcasts |= operation.broadcast
        if operation.f == "read":
            self.last_reads[operation.process] = begun or operation, history.transactions if status == OK else None
        else:
            self.last_write = max(self.last_write, (operation if status == OK else begun or operation).line)
        if not steps:
            return
        if model is not None:
            self.model = model
            history.model = model
        self.nameless += operation.process is None
        is_long_fork_workload = operation.f in ("read", "write") and model == "register" and _is_group(value)
        if is_long_fork_workload:
            history.snapshots = True
        history.add(operation.process or f"#{self.nameless}", status, operation.line, steps)

    def _steps(self, f: str, value: Any, status: int) -> tuple[Model | None, _Steps]:
        """Return the reads and writes of an operation; the model is `None` where a read of nothing does not tell it."""
        if _is_group(value) and f not in ("add", "cas", "transfer"):
            return _transaction(value, status)
        if f == "read" and status != OK:
            return None, []
        key = ""
        if self.keyed and f in _SIMPLE:
            if not _is_pair(value):
                raise ValueError(f"the value is {str(value)[:40]!r}, expected [key value] as in the other operations")
            key = _text(value[0])
            value = value[1]
        if f == "add":
            return "set", [KeyWrite(key, _text(value))]
        if f == "write":
            return "register", [_write(key, value)]
        if f == "cas" and _is_pair(value):
            return "register", [_read(key, value[0]), _write(key, value[1])]
        is_single_value = self.model == "register" or not isinstance(value, list | dict)
        if f == "read" and is_single_value:
            return None if value is None else "register", [_read(key, value)]
        if f == "read" and isinstance(value, list):
            return "set", [KeyRead(key, tuple(map(_text, value)))]
        raise ValueError(f"an operation {f[:40]!r} on {str(value)[:40]!r} is not of a kind that is judged here")

    def _keys(self, f: str, value: Any) -> list[str | None]:
        """Return the keys that an operation that is not understood may have written; `None` is every key."""
        if f == "read":
            return []
        if f == "txn" and isinstance(value, list) and all(isinstance(step, list) and step[1:] for step in value):
            return [_text(step[1]) for step in value if _word(step[0]) != "r"]
        return [_text(value[0])] if self.keyed and _is_pair(value) else [None]

    def _written(self, operation: _JepsenOperation) -> str:
        """Return the key that matches an operation without a process to its invocation.

        The key has the operation's writes, and the keys that it reads.
        """
        value = operation.value
        if _is_group(value):
            value = [step if _word(step[0]) != "r" else step[:2] for step in value]
        elif operation.f == "read":
            value = None
        return _text([operation.f, value])


def _has_tuples(sample: Sequence[_JepsenOperation]) -> bool:
    """Return whether values are `[key value]`. A read's result alone does not tell: a set may have two elements."""
    simple = [each for each in sample if each.f in _SIMPLE and not _is_group(each.value)]
    telling = [each for each in simple if each.type == "invoke" or (each.type == "ok" and each.value is not None)]
    pairs = all(_is_pair(each.value) and (each.f != "cas" or _is_pair(each.value[1])) for each in telling)
    return pairs and any(each.f != "read" or each.type == "invoke" for each in telling)


def _is_pair(value: Any) -> TypeGuard[list[Any]]:
    return isinstance(value, list) and len(value) == 2


def _is_group(value: Any) -> TypeGuard[list[list[Any]]]:
    return isinstance(value, list) and bool(value) and all(_is_step(step) for step in value)


def _is_step(step: Any) -> bool:
    return isinstance(step, list) and len(step) == 3 and _word(step[0]) in ("r", "w", "append")


def _read(key: str, value: Any) -> KeyRead:
    return KeyRead(key, () if value is None else (_text(value),))


def _write(key: str, value: Any) -> KeyWrite:
    if value is None:
        raise ValueError("a write of nil cannot be told from the initial state")
    return KeyWrite(key, _text(value))


def _transaction(value: Sequence[list[Any]], status: int) -> tuple[Model | None, _Steps]:
    """Return the model that a transaction's steps show, if any, and the steps. Only `OK` transactions keep reads."""
    steps: _Steps = []
    models: set[Model] = set()
    for kind, key, given in ((_word(step[0]), _text(step[1]), step[2]) for step in value):
        if kind != "r":
            models.add("list" if kind == "append" else "register")
            steps.append(KeyWrite(key, _text(given)) if kind == "append" else _write(key, given))
        elif status == OK and isinstance(given, list):
            models.add("list")
            steps.append(KeyRead(key, tuple(map(_text, given))))
        elif status == OK:
            if given is not None:
                models.add("register")
            steps.append(_read(key, given))
    if len(models) > 1:
        raise ValueError("a list and a register in one transaction")
    return next(iter(models), None), steps


def _word(value: Any) -> str:
    """Return a keyword as JSON may spell it."""
    return value.strip().removeprefix(":").lower() if isinstance(value, str) else repr(value)


def _text(value: Any) -> str:
    """Write a key or value so that equal ones, and only these, are written alike."""
    if isinstance(value, str):
        plain = value.isidentifier() and value not in ("null", "true", "false")
        return value if plain else json.dumps(value)
    is_whole_number = type(value) is int or (isinstance(value, float) and value.is_integer())
    if is_whole_number:
        return str(int(value))
    return json.dumps(value, sort_keys=True, separators=(",", ":"), default=str)
