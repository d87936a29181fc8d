"""Tasks that share an instance of DuckDB see nothing of each other."""

from pathlib import Path

import pyarrow as pa

from causalcast.audit.queues.database import duck_database

NAMES = "SELECT table_name FROM information_schema.tables"
FOLDER = "SELECT current_setting('temp_directory')"


def test_a_task_finds_nothing_of_an_earlier_task_or_of_one_beside_it():
    with duck_database() as first:
        first.put("given", pa.table({"id": ["a"]}))
        first.view("seen", "FROM given")
        with duck_database() as beside:
            assert beside.rows(NAMES) == []
            beside.keep("given", "SELECT 'b' AS id")
        assert first.rows("FROM seen") == [{"id": "a"}]
    with duck_database() as later:
        assert later.rows(NAMES) == []


def test_each_task_spills_to_a_folder_of_its_own_also_after_one_that_has_spilled(limits, tmp_path, monkeypatch):
    limits(SHORT_TASK_S=60)
    (tmp_path / "o'clock").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "o'clock"))
    for _ in range(2):
        with duck_database() as database:
            folder = Path(database.value(FOLDER))
            database.change("SET memory_limit = '10MB'")
            database.keep("large", "SELECT md5(range::TEXT) FROM range(400000)")
            assert any(folder.iterdir())
        assert not folder.exists()
