"""`causalcast store`: a server for Redis clients that takes writes at several sites. It has no Python API.

From the bottom: `data` is the replicated key space, sans-I/O. `commands` gives Redis commands their meaning on it.
`engine` runs them for clients, `connection` speaks RESP, `site` joins the engine to a group, `server` is the process.
"""
