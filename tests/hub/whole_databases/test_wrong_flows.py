"""A copy is not altered on account of a `key` or a `resource` that the hub has yet to accept."""

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.schema.tables.keeper import TableKeeper
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import status_of
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import answer, questions

__all__ = ["site"]

VISITS = "SELECT token, channel, pages FROM visit ORDER BY token"
SCHEMA = "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND name LIKE 'visit%'"


@pytest.fixture
def looks(monkeypatch):
    """The systems whose tables the hub has looked at, once for each look."""
    done, look = [], TableKeeper._look

    def counted(keeper, *given):
        look(keeper, *given)
        done.append(keeper._system)

    monkeypatch.setattr(TableKeeper, "_look", counted)
    return done


def start_with_visits(site, options=TWO_WAY, copy="sqlite"):
    source, target = site.prepare(
        ("sqlite", copy),
        options,
        "CREATE TABLE visit (token varchar(40) NOT NULL PRIMARY KEY, channel varchar(20), pages int NOT NULL)",
    )
    source.run("INSERT INTO visit VALUES " + ", ".join(f"('t{n}', 'web', {n})" for n in range(20)))
    site.start()
    has(target, VISITS, source.run(VISITS))
    site.becomes_healthy()
    return source, target


def restart_with_flow(site, system, setting):
    """Return the former text of the file."""
    text = site.file.read_text()
    flow = f'system = "{system}"\nentity = "visit"\ndirection = "both"\nall_columns = true\n{setting}'
    site.file.write_text(f"{text}\n[[flows]]\n{flow}\n")
    site.start()
    until(lambda: "changed" in [each["kind"] for each in questions(site)])
    return text


@pytest.mark.parametrize(
    ("system", "setting"),
    [
        ("main", 'key = "pages"'),
        ("main", 'resource = "archive"'),
        ("branch", 'key = "pages"\ntable_like = "main"\nschema = "whole"\nfollow_drops = true'),
    ],
    ids=["key of the model", "resource of the model", "key of the copy"],
)
def test_a_copy_stays_as_it_is_while_the_hub_asks(site, looks, system, setting):
    source, target = start_with_visits(site)
    site.stop()
    source.run("CREATE TABLE archive (token varchar(40) NOT NULL PRIMARY KEY, pages text, year int)")
    before = target.run(SCHEMA)
    looks.clear()
    right = restart_with_flow(site, system, setting)
    until(lambda: "branch" in looks)
    assert target.run(SCHEMA) == before
    site.file.write_text(right)
    site.start()
    source.run("UPDATE visit SET pages = 99 WHERE token = 't1'")
    has(target, VISITS, source.run(VISITS))
    until(lambda: not questions(site))
    assert target.run(SCHEMA) == before
    assert [each["kind"] for each in views.conflict_log(site.running.pipeline.state)] == ["changed"]


@pytest.mark.parametrize("looks_alike", [False, True])
def test_a_deletion_during_the_mistake_is_a_question_only_if_a_new_row_looks_like_it(site, looks_alike):
    source, target = start_with_visits(site)
    right = restart_with_flow(site, "main", 'key = "pages"')
    pages = 3 if looks_alike else 77
    source.run("DELETE FROM visit WHERE token = 't3'", f"INSERT INTO visit VALUES ('new', 'web', {pages})")
    clock.sleep(5)  # until the stream has stored a position beyond these changes
    site.file.write_text(right)
    site.start()
    if looks_alike:
        until(lambda: [each["kind"] for each in questions(site)] == ["deletions"])
        assert "may be that row under another key" in answer(site, "main")["why"]
    has(target, VISITS, source.run(VISITS))
    site.becomes_healthy()


def test_a_copy_follows_the_new_table_once_it_is_accepted(site):
    source, target = start_with_visits(site)
    site.stop()
    source.run(
        "CREATE TABLE archive (token varchar(40) NOT NULL PRIMARY KEY, channel varchar(20), pages int, year int)",
        "INSERT INTO archive SELECT token, 'app', pages, 2020 FROM visit",
    )
    restart_with_flow(site, "main", 'resource = "archive"')
    answer(site, "main")
    has(target, "SELECT DISTINCT channel, year FROM visit", [("app", 2020)])


def test_a_copy_gets_the_column_of_its_new_key(site):
    """Its flow cannot be previewed without that column, so the table must not wait for the preview."""
    source, target = start_with_visits(site)
    site.stop()
    source.run("ALTER TABLE visit ADD code varchar(40)", "UPDATE visit SET code = token")
    source.run("CREATE UNIQUE INDEX visit_code ON visit (code)")
    site.edit('key = "token"', 'key = "code"')
    site.start()
    has(target, "SELECT name FROM pragma_table_info('visit') WHERE name = 'code'", [("code",)])


def restart_with_one_way_key(site, key):
    """Return the former text of the file."""
    text = site.file.read_text()
    (system,) = site.running.pipeline.config.systems.keys() - {"main"}
    flow = f'system = "{system}"\nentity = "visit"\ndirection = "out"\ntable_like = "main"\nschema = "whole"'
    site.file.write_text(f"{text}\n[[flows]]\n{flow}\nfollow_drops = true\nkey = {key}\n")
    site.start()
    return text


@pytest.mark.parametrize("key", ['"pages"', '"note"', '"tokn"'], ids=["copied", "of the copy's own", "missing"])
def test_a_one_way_copy_stays_as_it_is_with_a_wrong_key(site, looks, key):
    source, target = start_with_visits(site, options=[])
    site.stop()
    target.run("ALTER TABLE visit ADD note text", "UPDATE visit SET note = 'Has called'")
    before = target.run(SCHEMA), target.run("SELECT * FROM visit")
    looks.clear()
    right = restart_with_one_way_key(site, key)
    until(lambda: looks.count("branch") > 1)
    assert (target.run(SCHEMA), target.run("SELECT * FROM visit")) == before
    site.warns("The hub does not alter the table visit in branch")
    site.file.write_text(right)
    site.start()
    source.run("ALTER TABLE visit ADD year int", "UPDATE visit SET pages = 99, year = 2020 WHERE token = 't1'")
    has(target, "SELECT pages, year, note FROM visit WHERE token = 't1'", [(99, 2020, "Has called")])
    assert target.run(VISITS) == source.run(VISITS)
    site.becomes_healthy()


@pytest.mark.long
def test_a_one_way_copy_of_another_kind_keeps_its_types_and_gets_the_rows_that_it_has_missed(site):
    source, target = start_with_visits(site, options=[], copy="postgres")
    columns = "SELECT column_name, data_type, is_nullable FROM information_schema.columns WHERE table_name = 'visit'"
    before = set(target.run(columns))
    right = restart_with_one_way_key(site, '"pages"')
    source.run("UPDATE visit SET channel = 'app' WHERE token = 't1'", "INSERT INTO visit VALUES ('new', 'web', 77)")
    site.warns("The hub does not alter the table visit")
    until(lambda: status_of(site.running)["dead_letters"])
    assert set(target.run(columns)) == before
    site.file.write_text(right)
    site.start()
    has(target, VISITS, source.run(VISITS))
    site.becomes_healthy()


@pytest.mark.parametrize(
    "statement", ["DROP TABLE visit", "ALTER TABLE visit RENAME token TO code"], ids=["dropped", "primary key"]
)
def test_a_one_way_copy_follows_its_model_once_the_table_has_its_new_key(site, statement):
    source, target = start_with_visits(site, options=[])
    restart_with_one_way_key(site, '"code"')
    site.warns("The hub does not alter the table visit in branch")
    target.run(statement)
    source.run("ALTER TABLE visit ADD year int", "UPDATE visit SET year = 2020")
    query = "SELECT {}, pages, year FROM visit ORDER BY 1"
    has(target, query.format("code"), source.run(query.format("token")))
