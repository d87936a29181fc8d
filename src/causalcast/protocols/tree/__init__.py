"""The algorithms that Santos 2019 compares with LoCaMu, and LoCaMu exactly as printed. Only the laboratory runs them.

`baselines` has the three competitors, and `renaming` has the printed algorithm. Users select them by their module
paths, such as `causalcast.protocols.tree.baselines:GROUP_VECTORS`, so these paths are public. The LoCaMu that runs on
sockets is in `causalcast.protocols.locamu`.
"""
