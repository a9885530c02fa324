"""A text column that becomes JSON shows its values in another form, which is no edit."""

import pytest

from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.kit.json_null import JSON_NULL
from crdtsync.hub.rules.migrations.values import converted
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import ends_well, retype, start_with
from tests.hub.whole_databases.test_migrations import KEY, SQLITE, long

__all__ = ["database", "site"]

TEXTS = ['{"bb": 1.50,"a": 2}', '"1"', "null", "1.50", '{"long": "%s", "a": 1}' % ("x" * 200_000)]


def test_the_text_null_becomes_the_null_of_json_and_not_that_of_sql():
    text, json = Column("", "text"), Column("", "json")
    assert converted("null", text, json) is converted(b"null", Column("", "bytes"), json) is JSON_NULL
    assert converted(None, text, json) is None


@long
@pytest.mark.parametrize(
    ("kinds", "is_personal"), [(SQLITE, False), (SQLITE, True), (("postgres", "postgres"), False)], ids=str
)
def test_a_converted_value_is_no_edit(site, kinds, is_personal, caplog):
    caplog.set_level("INFO", "crdtsync.hub")
    source, target = site.prepare(kinds, TWO_WAY, "CREATE TABLE item (id int PRIMARY KEY, about text, n int)")
    source.run(*(f"INSERT INTO item VALUES ({id}, '{text}', 0)" for id, text in enumerate(TEXTS)))
    if is_personal:
        site.edit("[entities.item]", "[entities.item]\nfields.about = { pii = true }")
        site.edit('\nentity = "*"', '\npii = true\nentity = "*"')
        site.file.write_text(f'{site.file.read_text()}\n[hub]\npii_key = "{KEY}"\n')
    site.start()
    has(target, "SELECT count(about) FROM item", [(len(TEXTS),)])
    site.becomes_healthy()
    target.run("UPDATE item SET n = 2")
    has(source, "SELECT min(n) FROM item", [(2,)])
    site.stop()
    retype(source, "id int PRIMARY KEY, about json, n int", about="jsonb")
    site.start()
    until(lambda: "gave the column 'about'" in caplog.text, 60)
    site.follows_another_table()
    ends_well(site)
    target.run("UPDATE item SET n = 1")
    has(source, "SELECT max(n) FROM item", [(1,)])
    assert "differ" not in caplog.text
    for each in (source, target):
        assert each.run("SELECT CAST(about AS text) FROM item WHERE id = 1") == [('"1"',)]


@long
def test_sqlite_triggers_from_before_the_conversion_record_documents(site, caplog):
    """The stream renews the triggers, so those of a copy still name the text column until it has run."""
    caplog.set_level("INFO", "crdtsync.hub")
    values = "(1, '[1]', 0), (2, '[2]', 0)"  # an UPDATE of the only value that is not empty would pass for a formula
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, about text, n int", values)
    site.stop()
    source.run("""UPDATE item SET about = '"1"' WHERE id = 1""")
    target.run("UPDATE item SET about = '1.50' WHERE id = 2")
    retype(source, "id int PRIMARY KEY, about json, n int")
    clock.stall("stream/branch")
    site.start()
    until(lambda: "gave the column 'about'" in caplog.text, 60)
    settle(site.running)
    target.run("""INSERT INTO item VALUES (3, '{"a": 1}', 0), (4, '"2"', 0)""")
    clock.stall()
    for each in (source, target):
        has(each, "SELECT about FROM item ORDER BY id", [('"1"',), (1.5,), ('{"a": 1}',), ('"2"',)])
    ends_well(site)
    assert "branch.item.item: verification repairs" not in caplog.text
