"""A restored hub reads the logs of a table without a key again, and counts each logged row as the table has it now."""

import shutil

import pytest

import crdtsync
from crdtsync.hub.connectors.sql.multisets import Multiset
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.whole_databases.copying import TWO_WAYS, become_equal, owned
from tests.hub.whole_databases.databases import init, status_of

pytestmark = pytest.mark.long

SETUP = (
    "CREATE TABLE shelf (id varchar(9) PRIMARY KEY)",
    "CREATE TABLE note (shelf varchar(9), words varchar(20), FOREIGN KEY (shelf) REFERENCES shelf (id) "
    "ON DELETE CASCADE)",
    "INSERT INTO shelf VALUES ('a'), ('b')",
    "INSERT INTO note VALUES ('a', 'kept')",
)
FORGOTTEN = (
    "INSERT INTO note VALUES ('a', 'gone'), ('a', 'gone'), ('a', 'gone twice'), ('a', 'back'), ('b', 'cascaded')",
    "DELETE FROM note WHERE words IN ('back', 'gone twice')",
    "INSERT INTO note VALUES ('a', 'gone twice')",
)
WHILE_STOPPED = (
    "DELETE FROM note WHERE words IN ('gone', 'gone twice')",
    "DELETE FROM shelf WHERE id = 'b'",
    "INSERT INTO shelf VALUES ('b')",
    "INSERT INTO note VALUES ('a', 'back'), ('a', 'last')",
)


@pytest.fixture
def servers(request):
    with owned(request, "mariadb", None) as source, owned(request, "mariadb", None) as target:
        yield source, target


def words_of(database):
    return [words for (words,) in database.run("SELECT words FROM note ORDER BY words")]


@pytest.mark.parametrize("echoes", ["first", "last"])
def test_the_echoes_of_forgotten_writes_undo_no_later_change(servers, hub, tmp_path, monkeypatch, echoes):
    source, target = servers
    source.run(*SETUP)
    assert init(tmp_path, source, target, options=TWO_WAYS).code == 0
    text = (tmp_path / "hub.toml").read_text()
    with crdtsync.open(tmp_path / "node") as node, hub(text, node=node) as running:
        become_equal(source, target)
        until(lambda: status_of(running)["state"] == "healthy", 60)
    shutil.copytree(tmp_path / "node", tmp_path / "older")
    for statement in FORGOTTEN:
        source.run(statement)
        clock.sleep(1)  # the log has whole seconds, and the echo is to be later
        with crdtsync.open(tmp_path / "node") as node, hub(text, node=node):
            until(lambda: words_of(target) == words_of(source), 60)
    clock.sleep(1)
    source.run(*WHILE_STOPPED)
    counted, awaited = Multiset.counted, "words=last" if echoes == "last" else "words=cascaded"

    def count_in_order(self, changes, **options):
        if any(bool(change.own) == (echoes == "last") for change in changes):
            until(lambda: any(awaited in key for key in node.keys("~hub/e/note/")), 60)
        return counted(self, changes, **options)

    monkeypatch.setattr(Multiset, "counted", count_in_order)
    with crdtsync.open(tmp_path / "older") as node, hub(text, node=node) as running:
        until(lambda: "last" in words_of(target) and words_of(target) == words_of(source), 60)
        until(lambda: status_of(running)["state"] == "healthy", 60)
        assert words_of(source) == words_of(target) == ["back", "kept", "last"]
