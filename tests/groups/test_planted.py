"""The faults of `chaos.groups.planted` still fit the product, and the gate plays the runs that find them."""

import pytest

from chaos.groups.mechanisms import PLANTED
from chaos.groups.planted import search
from chaos.planting import PRODUCT
from tests.groups.runs import CASES, PLANS, SEEDS

each_fault = pytest.mark.parametrize("fault", PLANTED, ids=lambda fault: fault.name)


@each_fault
def test_a_planted_fault_still_fits_the_product(fault):
    source = (PRODUCT / fault.file).read_text("utf-8")
    assert source.count(fault.right) == 1, "renew the fault in tools/chaos/groups/mechanisms.py"
    compile(source.replace(fault.right, fault.wrong), fault.file, "exec")


def test_the_gate_plays_each_run_that_finds_a_fault():
    played = {*map(str, SEEDS), *(file.stem for file in PLANS), *(f"{day} on {stack}" for stack, day in CASES)}
    assert {fault.by for fault in PLANTED} <= played


@pytest.mark.thorough
@each_fault
def test_a_planted_fault_is_found(fault):
    assert search(fault, [fault.by])
