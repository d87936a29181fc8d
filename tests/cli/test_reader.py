"""The reader of the manual's pages refuses false pages."""

import pytest

from tests.cli import reader

START = "causalcast store paris --port 6379 --listen 127.0.0.1:7401"


def page(*requests):
    return "\n".join(["```sh", START, *(f"redis-cli -p 6379 {each}" for each in requests), "```\n"])


FALSE_PAGES = {
    "10 is said to be 0": page("incrby n 10", "get n  # prints 0"),
    "the first INCR is said to give 7": page("incr n  # prints (integer) 7"),
    "a write is said to wait": page("incr n  # after a moment, prints (integer) 7"),
    "a lock that is taken is said to be granted": page("set lock alice nx px 3000", "set lock bob nx  # prints OK"),
    "a read that needs time is not marked": page("set k v px 3000", "exists k  # prints 0"),
    "an error is said to succeed": page("set k v", "incr k"),
    "a failure is said to succeed": "```sh\nfalse\n```\n",
    "a success is said to fail": "```sh\ntrue  # exits with 1\n```\n",
    "lines are in the wrong order": "```console\n$ seq 2\n2\n1\n```\n",
    "a program prints another number": "```python\nprint(12)  # 2\n```\n",
    "a printed line is only the end of one": "```sh\necho 16 lost\n```\n<!-- printed -->\n```text\n6 lost\n```\n",
}


@pytest.mark.parametrize("name", FALSE_PAGES)
def test_a_false_page_is_refused(name, tmp_path):
    with pytest.raises(AssertionError, match=r"CompletedProcess|cannot be repeated|16 lost"):
        reader.carry_out(FALSE_PAGES[name], tmp_path)


def test_a_true_page_is_accepted(tmp_path):
    requests = ["incr n  # prints (integer) 1", "pexpire n 500", "exists n  # after a moment, prints (integer) 0"]
    reader.carry_out(page(*requests), tmp_path)


@pytest.mark.parametrize(
    ("output", "is_shown"),
    [('"5"', True), ("It is 5.", True), ("15", False), ("50", False), ("-5", False), ("5.2", False), ("2.5", False)],
)
def test_a_number_is_shown_only_as_a_whole(output, is_shown):
    assert reader.shows(output, ["5"]) == is_shown
