"""This package fits replicas to the worker processes of a web server.

`runtime.slots` keeps the folder that the workers of one machine share. `machine` makes a member of a slot, and looks
after the slots that no worker takes. `worker` is the replica of one process. At most one process runs a slot at a time.
"""
