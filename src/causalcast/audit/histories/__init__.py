"""Client histories: do reads fit session guarantees and causal consistency?

A *session* is one client's operations in their order. A finding is listed under the first guarantee that it breaks. The
kinds of findings are:

* `stale-read`: a read returned an overwritten value, although it had to see the write that overwrote it.
* `initial-read`: a read returned the initial state after a write that it had to see.
* `missing-element`: a list or set lacks an element that it had to contain.
* `conflicting-order`: several reads together demand a cyclic order of writes.
* `cyclic-order`: happens-before has a cycle.
* `own-write-missed`, `future-read`, `intermediate-read`: a read missed its transaction's write, saw a later one of it,
  or saw a value that its writer's transaction overwrote.
* `aborted-read`, `phantom-read`: a read saw a failed write, or a value that nobody wrote although the initial state is
  known.
* `incompatible-order`, `duplicate-element`, `reordered-writes`: lists are not prefixes of one another, repeat an
  element, or reorder a session's appends.
* `long-fork`: two reads of a group of keys each saw a write that the other did not.
* `lost-element`: a final read of a broadcast lacks a message that was acknowledged, or that any read returned.

Some reads cannot be judged. The result lists them under `Not judged`, or under `unjudged` in the JSON:

* `phantom-read`: a read of a value that nobody wrote, without `--initial`. A violation that other reads show still
  counts. Otherwise the verdict is *undecided*, and no guarantee is said to hold.
* `ambiguous-read`, `repeated-value`: several writes of a key, or one write and `--initial`, have the same value. A
  violation that other reads show still counts. For registers one explanation is tried: each read returns the last write
  of its value in the file. If all guarantees hold with that explanation, the history passes. Otherwise the verdict is
  *undecided* if such a value was read.
* `set-aside`: operations that could not be read. Without a violation the verdict is *undecided*.
* `uncertain-read`: reads of a key that such an operation may have written before. A violation that rests on such reads
  is not certain, so its guarantee is *not judged*.
* `no-reads`: no read can be judged. The verdict is *undecided*.
* `no-final-read`: a broadcast has no final read, or a final read did not succeed. The verdict is *undecided*.

`--json` prints one object for each history: `source`, `consistency` (the `--model`), `model` (`register`, `list`,
`set`), `verdict` (`pass`, `fail`, `undecided`), `guarantees` (`holds`, `violated`, `not judged`), `transactions`,
`sessions`, `reads`, `writes`, `counts` (violations by guarantee), `findings` (`property`, `kind`, `session`, `detail`,
`witness`), `unjudged`, `notes`.

The cost is about the number of transactions times the number of sessions, and a history in which that product exceeds
536,870,912 is refused. From 300,000 reads and writes on, Spark does a part of the work, which needs the extra `audit`.
"""
