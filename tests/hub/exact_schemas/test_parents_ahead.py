"""A first copy writes a row early if another one refers to it, and still knows that row for its own."""

import pytest

from crdtsync.hub.records.claims import CLAIMS
from tests.hub.file_edits import without_guards
from tests.hub.whole_databases.databases import has, init

pytestmark = pytest.mark.long

TABLE = "CREATE TABLE staff (id int PRIMARY KEY, name text, boss int REFERENCES staff)"


def test_a_parent_that_the_targets_trigger_has_changed_still_gets_changes(pair, hub, tmp_path, request, monkeypatch):
    monkeypatch.setattr(
        "crdtsync.hub.stages.outbound.ordered.window.CHANGES_MIN", 100
    )  # so the parent's window is a later one
    source, target = pair
    source.run(TABLE, "INSERT INTO staff SELECT n, 'Name ' || n, 1500 FROM generate_series(1, 1500) n")
    target.run(
        TABLE,
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.name = md5(NEW.name); RETURN NEW; END'",
        "CREATE TRIGGER hide BEFORE INSERT OR UPDATE ON staff FOR EACH ROW EXECUTE FUNCTION f()",
    )
    init(tmp_path, source, target)
    running = hub(without_guards((tmp_path / "hub.toml").read_text()))
    request.addfinalizer(running.stop)
    has(target, "SELECT count(*) FROM staff", [(1500,)])
    source.run("UPDATE staff SET boss = NULL WHERE id IN (1, 1500)")
    has(target, "SELECT boss FROM staff WHERE id = 1", [(None,)])
    assert target.run("SELECT name = md5('Name 1500'), boss FROM staff WHERE id = 1500") == [(True, None)]
    assert not list(running.node.keys(CLAIMS))
