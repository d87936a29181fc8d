"""The parameters that a stack has on sockets."""

from dataclasses import replace

from causalcast.protocols import stack
from causalcast.protocols.overlay.membership.spray import Spray
from causalcast.protocols.parameters import deployed


def test_deployed_parameters_fill_in_what_was_not_given():
    assert deployed(stack("pc")).membership.keywords == {"seeds": True}
    assert deployed(stack("vcube-ps(wave_bytes=9)")).dissemination.keywords == {"wave_bytes": 9, "wave_length": 8192}
    assert deployed(stack("vcube-tree")) is stack("vcube-tree")
    assert deployed(stack("vcube-tree"), is_sparse=True).dissemination.keywords == {"sparse": True}


def test_a_subclass_gets_no_parameter_that_it_does_not_take():
    class Mine(Spray):
        def __init__(self, port, roster):
            super().__init__(port, roster)

    mine = replace(stack("pc"), membership=Mine)
    assert deployed(mine) is mine
