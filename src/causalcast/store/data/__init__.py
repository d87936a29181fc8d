"""The replicated key space, sans-I/O: values, keys with their deadlines, operations, and the rows that store them."""
