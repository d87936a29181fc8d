"""Proposes a mapping from a sample of logs, and says whether the evidence earns a verdict.

`sample` reads the lines, and `tokens` takes them apart. `shared` finds the values that lines share, above all those of
two processes: the candidates for the id. `combined` adds one of several values. For each candidate, `kinds` sorts the
lines that carry it, and `lives` gives these kinds their events. `system` tells from the best reading what sort of
system wrote the logs, and `offer` writes the mapping file. `evidence` and `choices` say what is in doubt.
"""
