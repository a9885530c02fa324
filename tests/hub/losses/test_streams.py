"""What a stream or a poll stores before it goes on, and how far it then counts as read."""

import pytest

from crdtsync.hub.connector import Backlog, Gap, Page, Unavailable
from crdtsync.hub.operations import actions
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.inbound.restarts import Restarts
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, rows, until
from tests.hub.scripted import at_each_sync, fail_once, row, system

QUICK = 'backoff = "10ms"\nverify = false\n'


def start(hub, kind="Stream", keys="", settings=""):
    return hub("[entities.item]" + system("a", kind, settings) + flow("a", "in", QUICK + keys))


def start_two_tables(hub):
    text = "".join(f"[entities.{name}]\nresource = '{name}'\n" for name in ("item", "note")) + system("a", "Stream")
    return hub(text + "".join(flow("a", "in", f"{QUICK}name = '{name}'", name) for name in ("item", "note")))


def position(running, method="stream"):
    return running.pipeline.state.rows.get(f"{state.POSITIONS}a/{method}")


def play(steps, *more):
    """Return when the hub has asked for the page after the last of these."""
    done = []
    steps.extend([*more, lambda: done.append(True)])
    until(lambda: done)


@pytest.mark.parametrize(
    "pages",
    [
        [Page([row("1", size=1)], 1)],
        [Page([row("1", size=1)], 1, acknowledges=False), Page()],
        [Page([row("1", size=1)])],
    ],
    ids=["at once", "with a later page", "without a position"],
)
def test_a_page_is_on_disk_before_it_is_acknowledged(hub, scripts, monkeypatch, pages):
    running, on_disk = start(hub, "Queue"), []
    syncs = at_each_sync(monkeypatch, lambda: "item:1" in running.node)
    play(scripts["a"].streamed, *pages, lambda: on_disk.append(any(syncs)))
    assert on_disk == [True]


def test_a_stream_resumes_after_the_last_page_that_had_a_position(hub, scripts):
    running = start(hub, "Queue")
    play(scripts["a"].streamed, Page([row("1", size=1)], 1), Page([], 2), Page([row("2", size=1)]), OSError())
    running.stop()
    start(hub, "Queue")
    play(scripts["a"].streamed)
    assert scripts["a"].calls_of("stream") == [None, 2, 2]


def test_a_position_that_the_connector_changes_in_place_is_stored_each_time(hub, scripts):
    running, offsets = start(hub, "Queue"), {"first": 1}
    play(scripts["a"].streamed, Page([], offsets), lambda: offsets.update(first=2), Page([], offsets))
    assert position(running) == {"first": 2}


def test_a_page_that_cannot_be_stored_does_not_move_the_position(hub, scripts, monkeypatch):
    running = ready(start(hub))
    play(scripts["a"].streamed, Page([], 1))
    fail_once(monkeypatch, Committer, "commit")
    play(scripts["a"].streamed, Page([row("1", size=1)], 2))
    assert (scripts["a"].calls_of("stream"), position(running)) == ([None, 1], 1)


def test_a_queue_that_counts_deliveries_is_opened_again_only_once_its_page_is_stored(hub, scripts, monkeypatch):
    running = start(hub, "Queue")
    fail_once(monkeypatch, Committer, "commit")
    play(scripts["a"].streamed, Page([row("1", size=1)]))
    assert running.node.get("item:1") == {"size": 1}
    play(scripts["a"].streamed, Page([row("1", size=2)]), OSError())
    assert running.node.get("item:1") == {"size": 2}


def test_a_loss_is_noted_before_the_position_behind_it_is_stored(hub, scripts, monkeypatch):
    running = start(hub, "Queue")
    fail_once(monkeypatch, Committer, "commit")
    scripts["a"].streamed += [Page([], 5, gaps=[Gap("The log was cut.")])]
    until(lambda: running.workers()["stream/a"]["error"] or position(running), 1)
    assert "The log was cut." in rows(running, state.OPEN_CONFLICTS)[0]["reason"]


@pytest.mark.parametrize(
    ("page", "again"),
    [
        (Page(rescan=True), ["item", "note"]),
        (Page(rescan=True, gaps=[Gap("It was replaced.", resource="note")]), ["note"]),
    ],
)
def test_lost_changes_start_the_backfills_of_the_tables_that_they_concern(hub, scripts, page, again):
    running = ready(start_two_tables(hub))
    for name in "item", "note":
        scripts["a"].add_row("1", name, size=1)
    play(scripts["a"].streamed, page)
    ready(running)
    assert [name for name in ("item", "note") if f"{name}:1" in running.node] == again


def test_a_table_that_is_blocked_is_not_backfilled_until_it_is_free(hub, scripts):
    for name in "item", "note":
        scripts["a"].add_row("1", name, size=1)
    scripts["a"].streamed.append(Page(blocked={"item": "It has no key."}))
    running = start_two_tables(hub)
    until(lambda: "note:1" in running.node)
    clock.sleep(0.3)
    assert ("item:1" in running.node, running.workers()["stream/a"]["blocked"]) == (False, {"item": "It has no key."})
    scripts["a"].streamed.append(Page(blocked={}))
    until(lambda: "item:1" in running.node)


@pytest.mark.parametrize(
    ("first", "page", "seconds_behind"),
    [
        ([], Page(), 0),
        ([], Page([row("1", size=1)]), None),
        ([], Page(backlog=Backlog(5)), None),
        ([], Page([row("1", size=1)], backlog=Backlog(0)), 0),
        ([], Page(backlog=Backlog(5, seconds=100)), 100),
        ([Page(backlog=Backlog(5))], Page(), None),
        ([Page()], Page(backlog=Backlog(5, seconds=100)), 0),
    ],
    ids=["empty", "events", "backlog", "no backlog", "age", "silent after a backlog", "never back"],
)
def test_a_stream_counts_as_read_only_as_far_as_its_pages_show(hub, scripts, first, page, seconds_behind):
    scripts["a"].idle_page = page
    running = start(hub, "Queue")
    play(scripts["a"].streamed, *first, page, page)
    read_until = running.workers()["stream/a"]["read_until"]
    assert (round(clock.time() - read_until, -1) if read_until else None) == seconds_behind


def test_an_empty_page_shows_nothing_of_the_time_that_it_took_to_make(hub, scripts):
    running, asked, read_until = start(hub, "Queue"), [], []

    def take_long():
        asked.append(clock.time())
        clock.virtual.now += 5

    play(
        scripts["a"].streamed, take_long, Page(), lambda: read_until.append(running.workers()["stream/a"]["read_until"])
    )
    assert asked[0] - 1 < read_until[0] <= asked[0]


def test_a_pause_waits_for_the_end_of_a_transaction(hub, scripts):
    running, pages = start(hub, "Queue"), [Page([row(id, size=1)], unfinished=id == "1") for id in "123"]
    scripts["a"].streamed += [lambda: actions.pause(running.pipeline.state, "a"), *pages]
    until(lambda: running.workers()["stream/a"]["state"] == "paused")
    assert list(running.node.keys("item:")) == ["item:1", "item:2"]


@pytest.mark.parametrize(("kind", "steps"), [("Stream", "streamed"), ("Api", "polled")])
def test_a_backfill_waits_for_the_first_position_so_that_no_change_falls_in_between(hub, scripts, kind, steps):
    a, scans = scripts["a"], []
    a.add_row("1", size=1)
    getattr(a, steps).extend([Unavailable("Not yet.", retry_after=0.5), lambda: scans.extend(a.calls_of("scan"))])
    ready(start(hub, kind))
    assert (scans, a.calls_of("scan")) == ([], [0])


def test_polls_keep_their_interval_and_their_position_and_can_be_asked_for(hub, scripts):
    a = scripts["a"]
    a.polled.append(Page([], "first"))
    running = ready(start(hub, "Api", settings='poll_interval = "3s"'))
    clock.sleep(1)
    assert a.calls_of("poll") == [None]
    queues.put(running.pipeline.state, queues.inbox("a"), {"poll": True})
    clock.sleep(1)
    assert a.calls_of("poll") == [None, "first"]
    until(lambda: len(a.calls_of("poll")) == 3, 3)


def test_a_poll_that_fails_is_repeated_before_its_interval_and_does_not_count_as_read(hub, scripts):
    a, seen = scripts["a"], []
    a.polled += [Page([row("1", size=1)]), OSError()] * 2
    running = start(hub, "Api")
    play(a.polled, lambda: seen.append(running.workers()["poll/a"]))
    assert (seen[0]["failures"], "read_until" in seen[0]) == (2, False)


def test_a_poll_has_read_only_up_to_its_start(hub, scripts):
    running, began = start(hub, "Api"), []

    def take_long():
        began.append(clock.time())
        clock.virtual.now += 5

    play(scripts["a"].polled, take_long, Page())
    until(lambda: "read_until" in running.workers()["poll/a"])
    assert running.workers()["poll/a"]["read_until"] <= began[0]


def test_a_restart_is_unread_until_a_later_connection_or_a_later_time_of_the_stream(stages):
    restarts, before = Restarts(stages.node.time_source), clock.time() - 1
    assert not restarts.is_unread(before)
    restarts.note()
    restarts.note_streamed(0)
    assert restarts.is_unread(before)
    clock.sleep(1)
    assert not restarts.is_unread(passed := clock.time() - 0.5)
    restarts.note()
    assert restarts.is_unread(passed)
    restarts.note_streamed(2)
    assert not restarts.is_unread(before)
