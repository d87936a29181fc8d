"""Has anything become worse for a program since an earlier release?

A `player` is a process on one release. It plays a trial, which is a plan of `groups` or `buses`, a program of a `web`
project or one of the other `programs`, and answers with its `outcome`. `comparing` holds two outcomes against each
other.
"""
