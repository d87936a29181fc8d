"""This package has the replicated data types themselves, each with its handle. They do no I/O.

The types are pure operation-based CRDTs (Younes 2023, chapter 9, with two corrections in `docs/research/errata.md`).
An operation is identified by its message's tag and its position in the batch. When an operation arrives, the earlier
operations that it makes redundant are dropped. Once an operation is stable, its tag is dropped. Once a deletion is
stable, its tombstone is dropped. Only sequences keep an identifier for each chunk of visible elements.
"""
