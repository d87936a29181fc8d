"""Causal multicast over a tree: LoCaMu (Santos 2019), and the systems that it is compared with."""
