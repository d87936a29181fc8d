"""The bundled results are what today's code gives, or say that they are not."""

import pytest

from causalcast.lab.experiment import current_names, load
from causalcast.lab.sweeps import code, summary
from causalcast.protocols.vcube import srpt
from tests.compat import distribution
from tests.lab.miniatures import BUNDLED, observed, recorded


@pytest.mark.parametrize("name", sorted(current_names()))
def test_a_bundled_result_is_of_todays_code_or_marked(name: str) -> None:
    kept = summary.read(BUNDLED, name)
    assert kept is not None
    assert kept.older or observed(load(name), kept) == recorded().get(name), f"run tools/scripts/kept_results.py {name}"


def test_a_changed_protocol_is_noticed_in_a_result_that_took_hours(monkeypatch: pytest.MonkeyPatch) -> None:
    name = "vcube-ps-brokers"
    kept = summary.read(BUNDLED, name)
    assert kept is not None
    before = observed(load(name), kept)
    monkeypatch.setattr(srpt, "root_of", lambda _, nodes: nodes - 1)
    assert observed(load(name), kept)["behaviour"] != before["behaviour"]


def test_make_dist_names_the_results_that_another_code_has_outdated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(code, "code_version", lambda: "1.0.0+another")
    five_systems, benchmark = distribution.outdated_results()
    assert "run `causalcast lab run five-systems --save" in five_systems
    assert "run `causalcast lab run benchmark-v1 --save" in benchmark
