"""The happens-before order of a trace's messages, derived from the order of the rows in each log.

`clock` builds the order, and `topic_clock` describes the result for one topic. The three `closure` modules and `blocks`
compute the same transitive closure, each for another shape of input.
"""
