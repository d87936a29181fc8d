"""A program that edits records of generated classes, and prints for each seed whether the edit was stored rightly.

The classes sort, number, convert and complete a list of tasks. No edit sets a field that its class derives. The right
result is what the class's code makes of the edited list in memory.
"""

import copy
import dataclasses
import enum
import json
import random
import sys
import uuid

import msgspec
import pydantic

from causalcast.datatypes import RecordError
from causalcast.testing import Cluster


class State(enum.Enum):
    OPEN = "open"
    LATE = "late"


VALUES = {
    "name": (str, ["a", "b", "C", ""]),
    "hour": (int, [0, 9, 11, 15]),
    "done": (bool, [False, True]),
    "state": (State, list(State)),
    "tags": (list[str], [[], ["x"]]),
    "owner": (uuid.UUID | None, [None, uuid.UUID(int=1), uuid.UUID(int=2)]),
}
DERIVED = {"position": (int, 0), "is_last": (bool, False), "label": (str | None, None)}
RULES = {
    "position": lambda tasks, at: at,
    "is_last": lambda tasks, at: at == len(tasks) - 1,
    "label": lambda tasks, at: f"{at + 1} of {len(tasks)}",
    "name": lambda tasks, at: tasks[at].name.lower(),
    "hour": lambda tasks, at: max(tasks[at].hour, 8),
}


def make_class(library, name, fields, code=lambda self: None):
    """Return a class whose `fields` map a name to its type, and perhaps to a default."""
    body = {"__annotations__": {key: each[0] for key, each in fields.items()}, "__module__": __name__}
    body |= {key: each[1] for key, each in fields.items() if each[1:]}
    if library == "pydantic":
        return type(pydantic.BaseModel)(name, (pydantic.BaseModel,), body | {"model_post_init": lambda x, _: code(x)})
    body["__post_init__"] = code
    if library == "msgspec":
        return type(msgspec.Struct)(name, (msgspec.Struct,), body, kw_only=True)
    return dataclasses.dataclass(type(name, (), body), kw_only=True)


def outcome(replica, seed):
    chance = random.Random(seed)
    own = chance.sample(list(VALUES), chance.randint(1, 4))
    derived = chance.sample(list(DERIVED), chance.randint(0, 2))
    converted = [name for name in own if name in RULES and chance.random() < 0.5]
    order = chance.choice([None, *own])
    is_reversed = chance.random() < 0.5

    def apply(names, tasks):
        for name in names:
            for at, task in enumerate(tasks):
                setattr(task, name, RULES[name](tasks, at))

    def code(day):
        apply(converted, day.tasks)
        if order:
            day.tasks.sort(key=lambda task: str(getattr(task, order)), reverse=is_reversed)
        apply(derived, day.tasks)
        day.count = len(day.tasks)

    def value(name):
        return copy.copy(chance.choice(VALUES[name][1]))

    def new_task():
        return task_class(**{name: value(name) for name in own})

    fields = [*((name, VALUES[name][:1]) for name in own), *((name, DERIVED[name]) for name in derived)]
    chance.shuffle(fields)
    library = chance.choice(["dataclass", "msgspec", "pydantic"])
    task_class = make_class(library, "Task", dict(fields))
    day_class = make_class(library, "Day", {"tasks": (list[task_class],), "count": (int, 0)}, code)
    edits = [
        lambda tasks: tasks.append(new_task()),
        lambda tasks: tasks.insert(0, new_task()),
        lambda tasks: tasks.append(copy.deepcopy(chance.choice(tasks))),
        lambda tasks: tasks.pop(0),
        chance.shuffle,
        *(lambda tasks, name=name: setattr(chance.choice(tasks), name, value(name)) for name in own),
    ]
    days = replica.records(str(seed), day_class)
    try:
        days["1"] = day_class(tasks=[new_task() for _ in range(chance.randint(3, 4))])
        with days.edit("1") as day:
            for edit in chance.choices(edits, k=chance.randint(1, 3)):
                edit(day.tasks)
            wanted = copy.deepcopy(day)
    except RecordError as error:
        return f"{error.field} is refused, with the fields {list(dict(fields))} and the order {order}"
    code(wanted)
    return "right" if repr(days["1"]) == repr(wanted) else "wrong"


if __name__ == "__main__":
    with Cluster(1) as cluster:
        paris = cluster.replica("paris", journal=False)
        json.dump([outcome(paris, seed) for seed in range(int(sys.argv[1]))], sys.stdout)
