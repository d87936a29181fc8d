"""This package fits replicas to the worker processes of a web server.

`runtime.slots` keeps the folder that the workers of one machine share. `machine` makes a member of a slot, and looks
after the slots that no worker takes. `worker` is the replica of one process. At most one process runs a slot at a time.

A worker does not replay a lost batch that is a migration, removes a whole value that still exists, no longer fits the
value, or may have reached the group already.
"""
