"""Bytes that are not UTF-8 matter only within a mapped field. There they give an error, and never a false loss."""

import json

import pytest

from causalcast.audit import InputUnusable, run_audit

FIELDS = """[fields]
process = "$file"
event = "event"
id = "{id}"
[events]
published = "sent"
acknowledged = "billed"
"""
PATTERNS = "[patterns]\npublished = 'sent {id}'\nacknowledged = 'billed {id}'\n"
FORMS = {
    "template": (PATTERNS.format(id="{id}"), "{event} {id} for {note}".format),
    "expression": (PATTERNS.format(id=r"(?P<id>\w+)"), "{event} {id} for {note}".format),
    "logfmt": (FIELDS.format(id="id"), "event={event} id={id} note={note}".format),
    "composed": (FIELDS.format(id="order-{id}"), "event={event} id={id} note={note}".format),
    "json": (FIELDS.format(id="id"), lambda **fields: json.dumps(fields, ensure_ascii=False)),
    "csv": (FIELDS.format(id="id"), "{event},{id},{note}".format),
}


def audit(folder, form, ids, encoding, word="billed"):
    mapping, line = FORMS[form]
    (folder / "logs").mkdir()
    for name, event, saved in (("shop", "sent", "utf-8"), ("billing", word, encoding)):
        lines = ["event,id,note" if form == "csv" else "", *(line(event=event, id=each, note="Zoë") for each in ids)]
        file = folder / "logs" / f"{name}.{'csv' if form == 'csv' else 'log'}"
        file.write_text("\n".join(lines) + "\n", encoding=saved)
    promise = '[promise]\ndelivery = "at-least-once"\n'
    (folder / "mapping.toml").write_text(mapping.replace("billed", word) + promise, encoding="utf-16")
    return run_audit(folder / "logs", mapping=folder / "mapping.toml", engine="local")


@pytest.mark.sampled(2)
@pytest.mark.parametrize("form", FORMS)
def test_latin_1_outside_the_mapped_fields_does_not_matter(form, tmp_path):
    result = audit(tmp_path, form, ["a1", "a2", "a3"], "latin-1")

    assert (result.counts, result.deliveries, result.quarantined) == ({}, 3, 0)


@pytest.mark.parametrize("form", FORMS)
def test_an_id_in_a_code_page_is_refused_with_its_line(form, tmp_path):
    with pytest.raises(InputUnusable, match=r"billing\.\w+:3: .*save the file as UTF-8"):
        audit(tmp_path, form, ["a1", "Gdańsk2", "a3"], "cp1250")


@pytest.mark.parametrize("form", FORMS)
def test_the_word_of_an_event_in_a_code_page_is_refused(form, tmp_path):
    with pytest.raises(InputUnusable, match=r"billing\.\w+:2: .*save the file as UTF-8"):
        audit(tmp_path, form, ["a1", "a2"], "latin-1", word="facturé")


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32"])
def test_a_log_whose_encoding_hides_every_event_is_refused(encoding, tmp_path):
    with pytest.raises(InputUnusable, match=r"billing\.log:1: not UTF-8"):
        audit(tmp_path, "template", ["a1", "a2"], encoding)
