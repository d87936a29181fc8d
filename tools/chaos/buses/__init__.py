"""Buses on the five systems under random faults, in virtual time, judged by what their programs can see.

A seed gives a `plan`, in the form that `chaos.groups` has. `members` runs the processes and their `programs`, and
`faults` strikes them. `reach` records who could reach whom. With that, `readers` judges messages and gaps, and
`verdicts` judges `flush` and `close`. `fence_limits` and `successors` have the documented gaps and duplicates. `run`
puts these together. No operator helps.
"""
