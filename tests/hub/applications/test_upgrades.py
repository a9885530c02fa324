"""MLflow and Bugsink go through all their migrations at the first site, while the hub runs and both sites add rows."""

import itertools
import re

import pytest

from crdtsync.hub.operations import actions
from crdtsync.hub.store import state
from tests.hub.applications.sites import Program
from tests.hub.applications.test_wagtail import objects_of, warnings_of
from tests.hub.clock import clock
from tests.hub.helpers import rows
from tests.hub.whole_databases import comparison
from tests.hub.whole_databases.databases import ERRORS, Postgres, SQLite, init, status_of

# The applications are other processes, in which the triggers of SQLite date each change by the machine's clock.
pytestmark = [pytest.mark.long, pytest.mark.threads, pytest.mark.timeout(1200)]
PATIENCE = 240
GUESS = "`foreign_keys` in"  # the advice about columns whose names suggest that they hold the local ids of SQLite
OFFLINE = {"MLFLOW_DISABLE_TELEMETRY": "true"}
RENAMED = {
    ("function_fullname", "job_name"),
    ("ingest_order", "digest_order"),
    ("server_side_timestamp", "digested_at"),
    ("event_count", "digested_event_count"),
}
SQLITE_SCHEMA = """
    SELECT t.name, c.name, lower(c.type), "notnull", pk FROM sqlite_schema t, pragma_table_xinfo(t.name) c
    UNION SELECT t.name, (SELECT group_concat(name) FROM pragma_index_info(i.name)), origin, "unique", partial
        FROM sqlite_schema t, pragma_index_list(t.name) i
    UNION SELECT t.name, "from", "table", on_delete, on_update FROM sqlite_schema t, pragma_foreign_key_list(t.name)"""


def schema_of(database):
    """A column that the hub adds comes last, wherever the source has it."""
    if isinstance(database, Postgres):
        found = {" ".join(sorted(line.rstrip(",") for line in each.splitlines())) for each in objects_of(database)}
    else:
        found = {str(row) for row in database.run(SQLITE_SCHEMA) if not row[0].startswith(("crdtsync_", "sqlite_"))}
    return {each for each in found if "_saved_" not in each}


def what_is_left(running, main, branch):
    status = status_of(running)
    warnings = [text for text in warnings_of(status) if GUESS not in text]
    if left := status["problems"] or warnings or [f["name"] for f in status["flows"] if not f["ready"]]:
        return left
    try:
        return schema_of(main) ^ schema_of(branch) or comparison.differences(main, branch)
    except ERRORS as error:
        return error


def settle(running, main, branch):
    """Wait until both have the same schema and rows.  The only question may be whether a column was renamed."""
    deadline = clock.time() + PATIENCE
    while left := what_is_left(running, main, branch):
        for question in rows(running, state.OPEN_CONFLICTS):
            assert question["kind"] == "rename" and isinstance(main, SQLite), question
            are_true = {each in RENAMED for each in re.findall(r"(\w+) was renamed to (\w+)", str(question["sides"]))}
            side = "one-by-one" if len(are_true) > 1 else "main" if all(are_true) else "hub"
            actions.resolve(running.pipeline.state, question["id"], by="test", reason="known", side=side, wait=0)
        assert clock.time() < deadline, str(left)
        clock.sleep(4)


@pytest.mark.parametrize("kind", ["postgres", "sqlite"])
@pytest.mark.parametrize(("application", "at_once"), [("mlflow", 18), ("bugsink", 30)])
def test_both_sites_end_equal_and_work(hub, tmp_path, request, kind, application, at_once):
    if kind == "postgres":
        main, branch = map(request.getfixturevalue("databases").create, ("main", "branch"))
    else:
        main, branch = SQLite(tmp_path / "main.db"), SQLite(tmp_path / "branch.db")
        main.run("PRAGMA journal_mode = WAL")
    numbers = itertools.count(1)
    with Program(application, main, **OFFLINE) as first, Program(application, branch, **OFFLINE) as second:
        first.install()
        assert first.fill(next(numbers)) and len(first.pending()) >= 70
        assert init(tmp_path, main, branch, options=["--two-way"]).code == 0
        running = hub((tmp_path / "hub.toml").read_text())
        request.addfinalizer(running.stop)  # before the databases go
        settle(running, main, branch)
        while first.pending():
            for site in (first, second):
                assert site.fill(next(numbers)) >= 5
                settle(running, main, branch)
            first.migrate(at_once)
            settle(running, main, branch)
        assert not second.pending()
        for writer, reader, name in ((first, second, "east"), (second, first, "west")):
            writer.work(name)
            settle(running, main, branch)
            assert reader.shows(name)
    asked = [*rows(running, state.OPEN_CONFLICTS), *rows(running, state.CLOSED_CONFLICTS)]
    assert [each["cause"] for each in asked if "flow" in each and each["kind"] != "rename"] == []
