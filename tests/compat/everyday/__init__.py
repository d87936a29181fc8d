"""Ordinary programs, which `test_everyday.py` runs on the last release and on this code.

`python -m tests.compat.everyday [WORD]` prints the outcome of each case whose name has WORD, as a line of JSON. The
programs use only what the last release made public. They assert nothing: that release says what the outcome must be.
"""
