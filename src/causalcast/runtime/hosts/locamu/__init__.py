"""This package hosts LoCaMu.

| Module | Its job |
|---|---|
| `host` | runs a node, and decides about joiners and silent nodes |
| `bootstrap` | finds the contact of a new node, or lets it found the tree |
| `mesh` | keeps its links |
| `search`, `questions` | find nodes that have moved or were replaced |
| `relays`, `tunnel` | connect near nodes that cannot dial each other |
| `older_tree` | lets a root without state find its tree |
"""
