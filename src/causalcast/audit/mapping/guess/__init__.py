"""Proposes a mapping from a sample of logs, and says whether the evidence earns a verdict.

`by_preset` comes first. Else `sample` reads the lines, and `tokens` takes them apart. `shared` finds the values that
lines share, above all those of two processes: the candidates for the id. `combined` adds one of several values. For
each candidate, `kinds` sorts the lines that carry it, and `lives` gives these kinds their events. `evidence` and
`choices` say what is in doubt about such a reading. `pairs` finds the plainest reading: one line that sends, and one
that gets a message. Those are the two `sides` that `scores` rates best, by their values and `hints`. `system` tells
what sort of system wrote the logs, `proposal` writes the mapping file, and `offer` chooses among them.
"""
