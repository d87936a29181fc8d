"""Guesses a mapping from the first lines of logs.

`sample` reads the lines, and `kinds` sorts them into kinds in several ways. For each way and each value that may be an
id, `lives` gives the kinds their events, and scores how many ids then have a sensible life. `system` tells from the
best of these what sort of system wrote the logs, and `offer` writes the mapping file.
"""
