"""The five systems on real kernel networks, see `python -m chaos.networks --help`.

`machines` builds the networks, `nodes` runs members on them, `trials` has the cases and the days, and `order` judges
what the members have printed. `helpers` and `service` are programs that run inside a network.
"""
