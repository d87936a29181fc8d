"""The audit in a system's own tests: `pytest in_pytest.py`."""

from causalcast.audit import assert_causal


def test_a_question_comes_before_its_answer() -> None:
    rows = [  # as your system logged them; or the folder with its logs
        {"process": "paris", "seq": 1, "event": "broadcast", "origin": "paris", "counter": 1},
        {"process": "london", "seq": 1, "event": "deliver", "origin": "paris", "counter": 1},
        {"process": "london", "seq": 2, "event": "broadcast", "origin": "london", "counter": 1},
        {"process": "paris", "seq": 2, "event": "deliver", "origin": "london", "counter": 1},
    ]
    assert_causal(rows, processes=["paris", "london"])
