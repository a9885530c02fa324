"""A rename can come at any moment, also between two steps of a task of the hub."""

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.connectors.mysql import watch as mysql_watch
from crdtsync.hub.connectors.postgres import watch as postgres_watch
from crdtsync.hub.schema.tables.renaming import Renames
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import has, site
from tests.hub.whole_databases.test_after_renames import with_tags
from tests.hub.whole_databases.test_lossy_migrations import ends_well, questions
from tests.hub.whole_databases.test_migrations import long

__all__ = ["database", "site"]

WATCHES = {"mariadb": mysql_watch.Watch, "postgres": postgres_watch.Watch}
RENAME = "ALTER TABLE tag RENAME TO mark"


def leave_insert_unanswered(source, kind, monkeypatch):
    """The copy takes no write to `tag` until that has another name."""
    connector, attempts = connector_class(kind), []
    write = connector.write

    def write_without_answer(self, flow, writes):
        if flow.resource == "tag":
            attempts.append(writes)
            raise Unavailable("The connection was lost.")
        return write(self, flow, writes)

    monkeypatch.setattr(connector, "write", write_without_answer)
    monkeypatch.setattr(connector, "write_at_once", lambda *_: None)
    source.run("INSERT INTO tag VALUES (2, 'b')")
    until(lambda: attempts)


@long
@pytest.mark.parametrize("kind", WATCHES)
def test_a_copy_that_is_renamed_while_its_stream_starts_has_lost_no_writes(site, monkeypatch, kind):
    source, target = with_tags(site, ("sqlite", kind))
    leave_insert_unanswered(source, kind, monkeypatch)
    look, due = WATCHES[kind].look, [RENAME]

    def rename_and_look(self, **options):
        """The stream has had the hub look at the tables, and now reads them itself."""
        if due:
            target.run(due.pop())
        return look(self, **options)

    with monkeypatch.context() as patch:
        patch.setattr(Renames, "follow", lambda *_: True)  # the test makes the keeper's rename
        source.run(RENAME)
        until(lambda: "mark" in {flow.resource for flow in site.running.config.flows})
        site.stop()
        patch.setattr(WATCHES[kind], "look", rename_and_look)
        site.start()
        until(lambda: not due)
    until(lambda: questions(site) or target.rows("SELECT count(*) FROM mark") == [(2,)], 60)
    assert not questions(site)
    ends_well(site)
    has(source, "SELECT count(*) FROM mark", [(2,)])


@long
def test_a_copy_that_staff_rename_before_its_stream_has_looked_has_not_vanished(site, caplog):
    source, target = with_tags(site)
    site.stop()
    target.run(RENAME, "INSERT INTO mark VALUES (2, 'b')", "DELETE FROM mark WHERE id = 1")
    site.start()
    until(lambda: questions(site) or source.run("SELECT id FROM tag") == [(2,)], 60)
    ends_well(site)
    assert "vanished" not in caplog.text
