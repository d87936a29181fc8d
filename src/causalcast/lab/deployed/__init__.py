"""Runs of the code that users deploy: each member is a group of `causalcast.open`, which the workload drives.

`member` is such a member, `log` notes what happens to it, and `playback` tells that to the probes. `limits` names what
real members cannot do. `hosts` runs them in virtual time; `causalcast.lab.sockets` runs them as processes.

Without `until_ns`, a run with `--hosts` ends 90 s after its last fault and delivery. A run with `--sockets` ends after
2 s without activity, or after 15 s if it has outages or pauses. On sockets, each hop takes a few milliseconds longer
than in the simulator, and the executors' clocks are compared over UDP.
"""
