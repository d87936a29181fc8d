"""Records are instances of a class, kept field by field in ordinary maps. Any release can read them as such.

`mapping` has the public class. A read is done by `loading`. A write goes through `dumping`, is read back by `loading`,
is compared by `equality`, and only then reaches `writer`. `models` reads a class, and `marks` describes what a record's
map holds beside its fields. Functions recurse into nested values, whose depth `MAX_DEPTH` bounds.
"""
