"""This package has what the demonstrations, chaos runs, conformance suites, fuzzer, benchmarks and tests share.

`ports` finds ports, `processes` starts child processes, and `fork_server` spares them their imports. `node` runs the
command `causalcast node`, and `store_sites` runs sites of the store. `proxy` disturbs TCP connections, and `network`
puts a proxy between every two members. `disk` drops what was not synced, `releases` installs an earlier release, and
`memory_net` is an event loop without sockets. `past_writers` gives an overlay a long past.
Everything listens and connects on loopback only. The package imports none of its users.
"""
