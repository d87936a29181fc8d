"""The interfaces of a host's four roles. Every host uses the roles' names for its attributes and files.

| Role | Question | Examples |
|---|---|---|
| `membership` | Who is in the group, and is this member? | bootstrap, join, eviction, split brain |
| `liveness` | Which peers are reachable? | failure detection, link states, lag |
| `flow` | May the application send now? | send window, full links, backlog |
| `departure` | Would closing lose a message? | acknowledgements, graceful leave |

Each class here has the state and the default rules that all protocols share. A protocol's package subclasses it in a
file named after the role. `Group` and `Bus` call the roles directly, as in `host.departure.finish()`.

A role assigns only its own fields. It reads the protocol's process freely, and where a journal may replay the process,
it changes the process only through `DurableHost.perform`.
"""
