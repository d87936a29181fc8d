"""Has anything become worse for a program since an earlier release?

A `player` is a process on one release. It plays a trial, which is a plan of `groups` or `buses` or one of the programs
of a `web` project, and answers with its `outcome`. `comparing` holds two outcomes against each other.
"""
