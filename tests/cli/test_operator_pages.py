"""The runbook's procedures and the opening examples of the store's pages, carried out on real sites."""

import re
import textwrap

import pytest

from tests.cli.reader import ROOT, carry_out

RUNBOOK = (ROOT / "docs/addons/store/runbook.md").read_text(encoding="utf-8")
PORTS = {"paris": (6379, 7401), "london": (6380, 7402), "tokyo": (6381, 7403)}


def run(*lines):
    return "\n".join(["```sh", *lines, "```\n"])


def start(*sites):
    shared = "--join 127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403 --home 'lock*=paris,london,tokyo'"
    line = "causalcast store {0} --port {1} --listen 127.0.0.1:{2} --journal {0}.journal --place 'eu:*=paris,london' "
    return run(*(line.format(site, *PORTS[site]) + shared for site in sites))


def steps(heading):
    """The commands under a heading of the runbook with their output, less the lines that differ from run to run."""
    section = re.search(rf"(?ms)^#+ {heading}$(.*?)(?=^#)", RUNBOOK)[1]
    blocks = re.findall(r"(?ms)^ *```(?:sh|console)$.*?```\n", section)
    assert blocks, heading
    return re.sub(r"(?m)^(?:\.\.\.|.* UTC .*)\n", "", "".join(map(textwrap.dedent, blocks)))


def test_the_runbook_recovers_from_a_restored_disk(tmp_path):
    page = [
        start("paris", "london", "tokyo"),
        steps("Check the store"),
        run("redis-cli -p 6381 set visits 10"),
        # A write that is still unstable in the snapshot would be listed as unproven.
        run("redis-cli -p 6381 info causal  # after a moment, prints unstable_batches:0"),
        "<!-- stop tokyo -->\n",
        run("mkdir snapshot && cp tokyo.journal* snapshot"),
        start("tokyo"),
        run("redis-cli -p 6381 incrby visits 5"),
        run(
            "redis-cli -p 6379 get visits  # after a moment, prints 15",
            "redis-cli -p 6380 get visits  # after a moment, prints 15",
        ),
        "<!-- stop all -->\n",
        run("rm tokyo.journal* && cp snapshot/* ."),
        start("tokyo"),
        run("redis-cli -p 6381 incr visits", "redis-cli -p 6381 set greeting hi", "redis-cli -p 6381 sadd cart tea"),
        start("paris", "london"),
        run(
            "redis-cli -p 6379 set greeting bonjour", "redis-cli -p 6381 get greeting  # after a moment, prints bonjour"
        ),
        steps("Replay lost writes"),
        steps("Check the store"),
        run(
            "redis-cli -p 6380 get visits  # after a moment, prints 16",
            "redis-cli -p 6380 smembers cart  # after a moment, prints tea",
        ),
        run('redis-cli -p 6380 get greeting  # after a moment, prints "hi"'),
    ]
    carry_out("\n".join(page), tmp_path)


def test_the_runbook_replaces_a_dead_site_under_its_name_and_under_another(tmp_path):
    page = [
        start("paris", "london", "tokyo"),
        steps("Check the store"),
        run("redis-cli -p 6379 set eu:user:7 Ada", "redis-cli -p 6379 set lock:report alice"),
        "<!-- kill london -->\n",
        run("rm london.journal*"),
        steps("Under the same name"),
        run("redis-cli -p 6380 keys 'eu:*'  # after a moment, prints eu:user:7"),
        steps("Check the store"),
        "<!-- kill london -->\n",
        steps("Under a new name"),
        steps("Check the store"),
        run("redis-cli -p 6382 keys 'eu:*'  # after a moment, prints eu:user:7"),
        "<!-- kill paris -->\n",
        run("redis-cli -p 6382 set lock:report bob nx  # prints (nil)"),  # berlin and tokyo are a quorum
    ]
    carry_out("\n".join(page), tmp_path)


@pytest.mark.parametrize(
    ("name", "heading"), [("leaders", "# Leaders"), ("leaders", "## An exact store"), ("placement", "# Placement")]
)
def test_the_opening_example_of_a_page_of_the_store_does_what_it_says(name, heading, tmp_path):
    page = (ROOT / f"docs/addons/store/{name}.md").read_text(encoding="utf-8")
    carry_out(page.partition(heading)[2].partition("\n## ")[0], tmp_path)
