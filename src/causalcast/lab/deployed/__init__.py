"""Runs of the code that users deploy: each member is a group of `causalcast.open`, which the workload drives.

`member` is such a member, `log` notes what happens to it, and `playback` tells that to the probes. `limits` names what
real members cannot do. `hosts` runs them in virtual time; `causalcast.lab.sockets` runs them as processes.
"""
