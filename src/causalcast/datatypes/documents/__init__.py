"""This package keeps one member's copy of all named values, without input or output.

`document` applies batches, and `undo` takes back one that was not sent. `storage` and `rows` turn the values into rows
of bytes. `versions` and `tokens` name earlier states. The values are always a function of the recorded batches.
"""
