"""Simulated machines, on which the code of production runs in virtual time. The package has no public names.

`causalcast.testing` and the laboratory's runs on hosts build on it.

From the bottom: `disk`, `process` and `network` are the machines, and `bottleneck` gives links a rate. `loop` is the
event loop with its clock, and `threads` has the journal's threads as its steps. `seams` leads the product to all these.
`program` runs a process on a machine, and `runner` sets all this up and lets time pass.
"""
