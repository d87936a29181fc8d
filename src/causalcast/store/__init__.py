"""`causalcast store` is a server for Redis clients that takes writes at several sites. It has no Python API.

From the bottom: `resp` is the wire format, and `data` the replicated key space, without input or output. `commands`
give Redis commands their meaning on it, `lua` runs scripts, and `engine` runs both for clients. All three share the
`table` of commands and the `config`. `server` is the process, which joins the engine to sockets and to a group. The
store uses only the public interface of the group. What runs for every command can be `compiled`.
"""

from causalcast.store import compiled

compiled.activate()
