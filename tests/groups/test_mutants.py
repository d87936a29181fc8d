"""The mutants of deciding conditions: which there are, what their probes count, and the verdicts on harmless ones."""

import ast
from collections import Counter

from chaos import conditions
from chaos.buses.mutants import AREAS as BUS_AREAS
from chaos.groups.mutants import AREAS, HARMLESS
from chaos.sites import mutants, probes

AREA = AREAS["conditions"]
SOURCE = """
def sort(size, is_old, kept):
    if size is None or size > 9:
        return
    if size > 0 and not is_old:
        kept.append(size)
"""


def mutations(module):
    return list(conditions.mutations(module, ast.parse(SOURCE).body[0]))


def test_each_operand_of_a_deciding_condition_is_inverted_and_dropped():
    near_a_word = ["(not (size > 0))", "((size > 0) or True)", "(not (not is_old))", "((not is_old) or True)"]
    assert [new for _, new in mutations("sizes")] == near_a_word
    assert [new for _, new in mutations("admission")] == ["(not (size > 9))", "((size > 9) and False)", *near_a_word]


def test_a_probe_changes_no_result_and_counts_a_dropped_condition_only_where_it_would_matter(monkeypatch):
    wanted = ("((size > 9) and False)", "((size > 0) or True)", "(not (not is_old))")
    chosen = {probes.span_of(node): (new, new) for node, new in mutations("admission") if new in wanted}
    monkeypatch.setattr(probes, "HITS", Counter())
    names = {}
    exec(probes.probed(SOURCE, chosen), names)
    kept = []
    for size, is_old in ((10, False), (0, False), (-1, False), (1, True), (2, False), (3, False)):
        names["sort"](size, is_old, kept)
    assert kept == [2, 3]
    assert [probes.HITS[each] for each in wanted] == [1, 2, 3]


def test_the_draw_for_buses_names_files_and_tests_that_exist():
    for area in BUS_AREAS.values():
        assert [each for each in area.files if not any(mutants.PRODUCT.glob(each))] == []
        assert [each for each in area.tests if not (mutants.ROOT / "tests" / each).exists()] == []


def test_each_verdict_names_a_mutant_that_compiles():
    assert all((mutants.ROOT / "tests" / folder).is_dir() for folder in AREA.tests)
    for name in HARMLESS:
        file = mutants.PRODUCT / name.partition(":")[0]
        faults = {each.fault.name: each.fault for each in mutants.mutants_of(file, BUS_AREAS["bus"])}  # all conditions
        assert name in faults, "the condition has changed: renew or delete its verdict in harmless_mutants.toml"
        compile(faults[name].wrong, file, "exec")
