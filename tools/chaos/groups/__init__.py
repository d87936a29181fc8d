"""All five systems under the same random faults, on their real hosts and journals, in virtual time.

A seed gives a `plan`: the system, its members and its faults. `members` runs the processes and restarts them as a
supervisor would, `faults` strikes them, and `workload` has them send. The `oracle` sees only what applications see, and
`checks` judges `status()`. `evictions`, `gaps` and `losses` demand a reason for each of these, `tags` judges tags and
stability, and `catching_up` bounds time and bytes. `run` puts these together, and shrinks a plan that fails.
"""
