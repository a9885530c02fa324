"""A table without a key loses its log.  These tests need MariaDB, since SQLite logs what a foreign key changes."""

from contextlib import suppress

import pytest

from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.recovery import held_spans
from crdtsync.hub.safety.verification.verifier import Verifier
from crdtsync.hub.store.state import GAPS
from tests.hub.helpers import until
from tests.hub.servers import mysql
from tests.hub.whole_databases.copying import TWO_WAYS, become_equal, owned
from tests.hub.whole_databases.databases import init, status_of

pytestmark = pytest.mark.long

SETUP = (
    "CREATE TABLE shelf (id int PRIMARY KEY)",
    "CREATE TABLE note (shelf int, words varchar(20), FOREIGN KEY (shelf) REFERENCES shelf (id) ON UPDATE CASCADE)",
    "INSERT INTO shelf VALUES (1)",
    "INSERT INTO note VALUES (1, 'old')",
)


@pytest.fixture
def databases(request):
    with owned(request, "mariadb", None) as source, owned(request, "mariadb", None) as target:
        yield source, target


def notes_of(database):
    return database.run("SELECT shelf, words FROM note ORDER BY words")


def verify_nothing(verifier, worker):
    yield 0.1


@pytest.mark.parametrize("cascade", ["verified", "unverified"])
def test_a_row_that_is_edited_after_a_cascade_is_not_doubled(cascade, databases, mariadb_server, hub, tmp_path):
    source, target = databases
    source.run(*SETUP)
    assert init(tmp_path, source, target, options=TWO_WAYS).code == 0
    text = (tmp_path / "hub.toml").read_text()
    with hub(text) as running:
        become_equal(source, target)
        verify(running.pipeline.state, wait=60)
    with pytest.MonkeyPatch.context() as patch:
        if cascade == "unverified":  # as if the hub were killed a moment after the delivery
            patch.setattr(Verifier, "_verify_next", verify_nothing)
            patch.setattr(held_spans, "IDLE_SECONDS", 1.0)  # for which the delivery waits for that comparison
        with hub(text) as running:
            source.run("UPDATE shelf SET id = 2")
            until(lambda: notes_of(target) == [(2, "old")], 60)
            until(lambda: cascade == "unverified" or is_settled(running), 60)
    source.run("UPDATE note SET words = 'new'")
    mysql.purge_log(mariadb_server.url())

    running = hub(text)
    until(lambda: questions(running) and not any(running.pipeline.state.bucket.keys(GAPS)), 60)
    assert (notes_of(source), notes_of(target)) == ([(2, "new")], [(2, "old")])

    def is_answered():
        """The target's own cascade may be compared after the first question, which another then replaces."""
        for question in questions(running):
            side = question["sides"][0]["system"]  # the source
            with suppress(NotFound, Rejected):
                actions.resolve(running.pipeline.state, question["id"], by="test", reason="It is so.", side=side)
        return notes_of(target) == [(2, "new")] and is_settled(running)

    until(is_answered, 60)
    assert notes_of(source) == notes_of(target) == [(2, "new")]


def questions(running):
    return list(views.conflicts_of_hub(running.pipeline.state, status="open"))


def is_settled(running):
    flows = verify(running.pipeline.state, wait=10)
    is_verified = all((flow["state"], flow["repaired"]) == ("verified", 0) for flow in flows)
    return is_verified and status_of(running)["state"] == "healthy"
