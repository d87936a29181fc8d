"""The watching of a broadcast's logs while they are written.

In each step of `watcher`, `follow` reads the new lines, `translator` applies a mapping if there is one, and `window`
judges the rows. `stream` writes a streaming DataFrame to a file that can be followed.
"""
