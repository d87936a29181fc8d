"""Settings of all tests."""

import gc


def pytest_collection_finish():
    """Keep the modules and the thousands of collected tests out of every later garbage collection."""
    gc.collect()
    gc.freeze()
