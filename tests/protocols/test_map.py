"""The table in `causalcast.protocols` leads from each work to files and stacks that exist."""

import re
from pathlib import Path

from causalcast import protocols

ROWS = re.findall(r"^\| (.+? \d{4}) +\| .+? +\| `(.+?)` +\| `(.+?)` +\|$", protocols.__doc__, re.MULTILINE)


def test_the_table_has_all_five_works():
    assert {work for work, _, _ in ROWS} == {
        "Younes 2023",
        "Nédelec 2018",
        "Dias 2020",
        "de Araujo 2019",
        "Santos 2019",
    }


def test_each_row_names_a_file_and_a_stack_that_exist():
    folder = Path(protocols.__file__).parent
    assert [file for _, file, _ in ROWS if not (folder / file).is_file()] == []
    assert [name for _, _, name in ROWS if protocols.stack(name).name != name] == []
