"""An MQTT 3.1.1 and 5 broker in a node of a tree. `docs/operate/mqtt.md` has its promise.

Each publication is one broadcast of the group, so all MQTT topics share one causal order. Each node matches the filters
of its own clients. The package uses only the public interface of the group.

| Module | Its job |
|---|---|
| `server` | the group's events, and the rule that nothing leaves before it is on the disk |
| `listener` | the port: who may connect, and how many |
| `connection`, `packets` | one client's connection, and the wire format |
| `broker`, `sessions`, `filters` | who gets a publication, and what each client has not acknowledged |
| `retained`, `messages` | retained messages, and what nodes say to each other |
| `storage` | the file beside the journal that keeps sessions and retained messages |
"""
