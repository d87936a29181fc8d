"""An MQTT 3.1, 3.1.1 and 5 broker in a node of a tree. `docs/addons/mqtt.md` has its promise.

Each publication is one broadcast of the group, on one of three topics of the tree: its *reach*. Only a local one that
is neither acknowledged nor retained needs none. Each node matches the filters of its own clients. The package uses only
the public interface of the group.

A mark such as [3.3.1-5] cites the normative statement MQTT-3.3.1-5 of MQTT 5.0 (OASIS 2019), and [v3 3.1.3-8] one of
MQTT 3.1.1 (OASIS 2014). Sections and chapters are those of MQTT 5.0.

| Module | Its job |
|---|---|
| `server` | the group's events, and the rule that nothing leaves before it is on the disk |
| `settings`, `listener` | the ports, and how many may connect |
| `layers`, `tls`, `websocket` | what lies between a socket and its connection |
| `auth` | who may connect, read and write |
| `connection`, `packets` | one client's connection, and the wire format |
| `broker`, `filters`, `reaches` | who gets a publication |
| `prefix`, `ages` | what comes in from other nodes: under which topic, and whether it is too old |
| `sessions`, `session_table` | what each client has not acknowledged |
| `retained`, `copier`, `messages` | retained messages, and what nodes say to each other |
| `incidents`, `metrics` | what the operator is told |
| `records`, `storage` | the file beside the journal that keeps sessions and retained messages |
| `earlier` | the stored forms of earlier releases |
"""
