"""Wagtail is upgraded over six major releases at the first site, while the hub runs."""

import re

import pytest

from crdtsync.hub.operations import old_data
from crdtsync.hub.store import state
from tests.hub.applications.sites import Program
from tests.hub.exact_schemas.dumps import dump
from tests.hub.helpers import rows
from tests.hub.whole_databases import comparison
from tests.hub.whole_databases.databases import init, status_of
from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.threads, pytest.mark.timeout(1800)]
PATIENCE = 240


def warnings_of(status):
    """Without those about latency, since rows have waited for their tables."""
    return [text for text in status["warnings"] if "`latency_max`" not in text]


def objects_of(database):
    """PostgreSQL spells a list of texts in another way once it has parsed its own spelling."""
    return {re.sub(r"[()]|::text(\[\])?", "", each) for each in dump(database)}


def settle(running, main, branch):
    """Discard what is saved, until both have the same schema and rows.  A question fails the test."""
    store = running.pipeline.state

    def left():
        assert not rows(running, state.OPEN_CONFLICTS)
        old_data.discard(store, [row for row in old_data.chosen(store) if "_saved_" in row["table"]], wait=0)
        status = status_of(running)
        return status["problems"] or warnings_of(status) or objects_of(main) ^ objects_of(branch)

    until(lambda: not left(), PATIENCE, every=3, what=left)
    comparison.await_equal(main, branch, PATIENCE)


def test_both_sites_work_after_an_upgrade_of_the_first(databases, hub, tmp_path, request):
    main, branch = databases.migrated("main", "wagtail2"), databases.create("branch")
    with Program("wagtail2", main) as old:
        old.set_up()
        old.add_page("jobs")
    assert init(tmp_path, main, branch, options=["--two-way"]).code == 0
    text = (tmp_path / "hub.toml").read_text()
    running = hub(text)
    request.addfinalizer(running.stop)  # before the databases go
    settle(running, main, branch)
    with Program("wagtail2", branch) as old:
        old.add_page("news")
    comparison.await_equal(main, branch, PATIENCE)

    with Program("wagtail8", main) as first, Program("wagtail8", branch) as second:
        first.migrate()
        settle(running, main, branch)
        second.check_migrations()
        first.approve("news")
        second.approve("jobs")
        comparison.await_equal(main, branch, PATIENCE)
        second.add_page("events")
        settle(running, main, branch)
        expected = {slug: [f"{slug}, revised", f"{slug}, revised", 2] for slug in ("jobs", "news")}
        for site in (first, second):
            assert site.answers() == expected | {"events": ["events", "events, revised", 2]}
    assert (tmp_path / "hub.toml").read_text() == text and not rows(running, state.DEAD_LETTERS)
