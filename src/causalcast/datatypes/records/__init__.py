"""Records are instances of a class, kept field by field in ordinary maps. Any release can read them as such.

`mapping` has the public class. A read is done by `loading`. A write goes through `dumping`, is read back by `loading`,
is compared by `equality`, and only then reaches `writer`. `models` reads a class with the help of `type_hints`, and
`class_check` refuses one that would lose edits. `marks` describes what a record's map holds beside its fields.
Functions recurse into nested values, whose depth `MAX_DEPTH` bounds.
"""
