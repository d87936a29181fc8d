"""`causalcast store` is a server for Redis clients that takes writes at several sites. It has no Python API.

From the bottom: `resp` is the wire format, `rdb` that of backups, and `data` the replicated key space, without input or
output. `commands` give Redis commands their meaning on it, `lua` runs scripts, and `engine` runs both for clients. All
three share the `table` of commands and the `config`. `transfer` copies data in and out. `server` is the process, which
joins the engine to sockets and to a group. The store uses only the public interface of the group.
"""
