"""What the tests of the store's data need to know, and no public call shows."""


def check_blocks(order):
    """Have `sortedcontainers` check the invariants of a sorted list."""
    order._check()
