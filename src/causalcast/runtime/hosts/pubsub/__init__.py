"""The hosts of `vcube-ps`, whose names are fixed while the incarnations that have them come and go."""
