"""The base of all hosts whose links are durable, and whose process can be recovered from a journal.

`host` has the path of a message and the replay of a journal. Each other module extends the host's generic component of
that name with what follows from numbered, acknowledged frames and from the journal. TCB, VCube-PS, LoCaMu and the
stacks with fixed members build on this package. The overlays do not.
"""
