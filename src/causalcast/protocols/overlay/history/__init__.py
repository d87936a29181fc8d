"""What a member of an overlay records about delivered messages. The dissemination layers own these structures.

`ledger` counts each origin's messages and retains the latest for retransmission, within the bounds of `retention`.
`archiving_ledger` and `archive` keep the counts of past origins for a member with replicated state. `seen` detects
duplicates where messages arrive in any order, and `identity` names a message. None of them sends anything.
"""
