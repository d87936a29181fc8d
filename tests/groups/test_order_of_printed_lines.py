"""The checker of `make networks` catches planted faults."""

from chaos.networks.order import Line, violations

ASKER = [Line("question", is_own=True), Line("answer")]
ANSWERER = [Line("question"), Line("answer", is_own=True)]


def judged(*lines):
    return list(violations([ASKER, ANSWERER, lines]))


def test_an_effect_before_its_cause_and_a_repetition_are_caught():
    assert judged(Line("answer"), Line("question")) == ["answer came before its cause question"]
    assert judged(Line("question"), Line("question")) == ["question came twice"]


def test_a_late_joiner_and_a_line_that_is_marked_as_repeated_are_allowed():
    assert judged(Line("answer")) == []
    assert judged(Line("question"), Line("question", is_again=True), Line("answer")) == []
