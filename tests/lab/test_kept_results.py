"""The bundled results are what today's code gives, or say that they are not."""

from __future__ import annotations

import pytest

from causalcast import __version__
from causalcast.lab.experiment import current_names, load
from causalcast.lab.sweeps import reuse, summary
from causalcast.protocols.pubsub import srpt
from tests.lab.miniatures import BUNDLED, observed, recorded


@pytest.mark.skipif(".dev" in __version__, reason="between releases, a change to a protocol need not renew them")
@pytest.mark.parametrize("name", ["five-systems", "benchmark-v1"])
def test_a_release_has_results_that_spare_a_newcomer_the_other_stacks(name: str) -> None:
    kept = summary.read(BUNDLED, name)
    assert kept is not None
    assert reuse.objection(kept, name) == "", f"run `causalcast lab run {name} --save {BUNDLED}`"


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
