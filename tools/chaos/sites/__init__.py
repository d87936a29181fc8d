"""Whole sites of the store under faults that overlap: `make simulate`, or `python -m chaos.sites --help`.

A seed draws a `plan`. A `run` carries the plan out in a `world`, which is `virtual` or `real`:

1. The clients of `workload` write and read, and note all that they are told in the `ledger`. Meanwhile `faults` strike.
2. `liveness` judges progress while one outage lasts.
3. All is healed, and the `operator` does what the manual says.
4. `checks` judges the data by the ledger, and `backups` restores the backups. Some plans add the `drills`.

A fault aims at a role, which the operator looks up when it strikes: the acting home, the single home, a holder, or the
last holder that is ready. Its partner in a cut is another site of the same home or place. Plans with replicas of the
library replace no disk. A run counts how often it reaches what only large values cause: paged strings, trims, long
writes and condensed transactions.

`runner` gives each run a process of its own, and `shrink` cuts a failing plan down. `planted` and
`unreached` test the simulator itself. README.md in this folder is the manual.
"""
