"""What the guard of a system stores and asks for, for each identity that can answer at its address."""

import dataclasses
from contextlib import suppress

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.recovery.lost_time import RESTORED
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.rules.identity import known
from crdtsync.hub.stages.core import identity_guard
from crdtsync.hub.stages.core.identity_guard import Guard, InDoubt
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import verifications
from tests.hub import fakes
from tests.hub.clock import clock
from tests.hub.helpers import worker_for


class Server(fakes.Log):
    """The test sets who answers."""

    found = Identity({"server": "1"}, "here", instance="first", history="1")
    scans_cheaply, is_down, takes_marks, is_busy, looks, offers = True, False, True, False, 0, 0

    def identity(self):
        self.looks += 1
        if self.is_down:
            raise Unavailable("It is down.")
        return self.found

    def leave_mark(self, mark):
        self.offers += 1
        if self.takes_marks:
            self.become(marks=[mark])
        return self.takes_marks

    def postpones_mark(self, *, is_stopping):
        return self.is_busy and not is_stopping

    def become(self, **changes):
        self.found = dataclasses.replace(self.found, **changes)


class Site:
    def __init__(self, hub):
        self.hub, self.worker = hub, worker_for(hub.pipeline, "stream/a", hub.a.flow)
        self.server, self.notes = self.worker.connector, []
        self.start()

    def start(self):
        notes = (lambda name=name: self.notes.append(name) for name in ("move", "restart", "doubt"))
        self.guard = Guard(self.hub.pipeline, self.worker.context.witnesses, "a", *notes)

    def check(self):
        self.guard.check(self.server)

    def renew(self, **options):
        self.guard.renew_mark(self.server, **options)

    @property
    def mark(self):
        return max((mark.counter for mark in self.server.found.marks), default=0)

    @property
    def known(self):
        return known.load(self.hub.store, "a")

    @property
    def gaps(self):
        gap = open_gap(self.hub.store, "a.item")
        return list(gap.kinds) if gap else []


@pytest.fixture
def new_site(driven):
    hub = driven(a="both\nverify_every = 0", kinds={"a": Server})
    verifications.store_report(hub.store, "a.item", verifications.Report(hub.a.route.fingerprint, 0))
    return Site(hub)


@pytest.fixture
def site(new_site):
    new_site.check()
    new_site.renew()
    assert (new_site.mark, new_site.gaps, new_site.notes) == (2, [], [])
    return new_site


def test_a_counter_is_on_disk_before_it_is_left_as_a_mark(site, monkeypatch):
    synced = []
    monkeypatch.setattr(type(site.hub.node), "sync", lambda _: synced.append((site.known.counter, site.mark)))
    site.renew()
    assert (synced, site.known.left) == ([(3, 2)], 3)


def test_a_mark_waits_until_its_counter_has_reached_the_standbys(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(identity_guard.heartbeats, "replicated_until", lambda *_: 0)
        site.renew()
        site.renew()
        assert (site.mark, site.guard.has_waiting_mark) == (2, True)
    site.renew()
    assert (site.mark, site.guard.has_waiting_mark) == (3, False)


def test_a_mark_waits_for_a_hub_that_has_started_at_the_same_moment(site, monkeypatch):
    monkeypatch.setattr(identity_guard.heartbeats, "standbys", lambda *_: ["other"])
    monkeypatch.setattr(identity_guard.heartbeats, "replicated_until", lambda *_: float("inf"))
    site.renew()
    assert site.mark == 2


def test_the_first_mark_waits_for_nobody(new_site, monkeypatch):
    monkeypatch.setattr(identity_guard.heartbeats, "replicated_until", lambda *_: 0)
    new_site.server.is_busy = True
    new_site.check()
    assert new_site.mark == 1


def test_a_postponed_mark_is_left_when_the_hub_stops(site):
    site.server.is_busy = True
    site.renew()
    assert (site.mark, site.guard.has_waiting_mark) == (2, True)
    site.renew(is_stopping=True)
    assert (site.mark, site.guard.has_waiting_mark) == (3, False)


def test_a_refused_mark_is_not_taken_for_left_and_is_offered_again_later(new_site):
    new_site.server.takes_marks = False
    new_site.check()
    new_site.renew()
    assert (new_site.known.left, new_site.server.offers, new_site.gaps) == (0, 1, [])
    clock.sleep(identity_guard.REFUSED_SECONDS + 1)
    new_site.renew()
    assert new_site.server.offers == 2


def test_each_start_leaves_a_new_mark(site):
    site.start()
    site.check()
    site.check()
    assert site.mark == 3


def test_an_earlier_mark_is_one_restore_of_the_system(site):
    earlier = site.server.found
    site.renew()
    site.server.found = earlier
    site.check()
    assert (site.gaps, site.mark, site.hub.store.rows.get(RESTORED)) == (["restored"], 4, None)


def test_a_later_mark_is_a_restore_of_the_hub(site):
    earlier = site.known
    site.renew()
    known.save(site.hub.store, "a", earlier)
    site.check()
    assert site.hub.store.rows.get(RESTORED)
    assert (site.gaps, site.mark) == (["lost"], 4)


@pytest.mark.parametrize(
    ("is_start", "is_alone", "is_restore"), [(True, True, True), (False, True, False), (True, False, False)]
)
def test_a_log_that_is_past_the_position_shows_a_restore_only_of_a_lone_hub_at_rest(
    site, is_start, is_alone, is_restore
):
    site.hub.stand(alone=is_alone, systems="a")
    if is_start:
        site.start()
    site.server.become(is_past_position=True, instance="second")
    site.check()
    assert bool(site.hub.store.rows.get(RESTORED)) == is_restore


@pytest.mark.parametrize("is_empty", [True, False])
def test_a_dump_that_may_be_loading_gets_no_mark_for_a_while(site, is_empty):
    site.server.become(marks=[], is_empty=is_empty)
    site.check()
    site.renew()
    assert (site.mark, site.gaps) == (0, ["restored"])
    clock.sleep(identity_guard.RELOAD_SECONDS + 1)
    site.renew()
    assert site.mark == 3


@pytest.mark.parametrize("change", [{"instance": "second"}, {"history": "2", "predecessors": ["1"]}])
def test_a_restart_of_the_server_asks_for_a_verification(site, change):
    site.server.become(**change)
    site.check()
    site.check()
    assert (site.notes, list(dict(site.hub.store.rows.items(state.VERIFY_REQUESTS)))) == (["restart"], ["a.item"])


@pytest.mark.parametrize("has_failed", [False, True])
def test_a_standby_that_was_promoted_early_is_a_clone_unless_the_server_has_failed(site, has_failed):
    earlier, promoted = site.server.found, clock.time()
    site.renew(busy=promoted + 1)
    if has_failed:
        site.server.is_down = True
        with pytest.raises(Unavailable):
            site.check()
    site.server.is_down, site.server.found = False, earlier
    site.server.become(history="2", predecessors=["1"], promoted=promoted)
    with suppress(InDoubt):
        site.check()
    assert bool(site.guard.doubt) != has_failed


def test_a_doubt_stops_every_task_and_leaves_no_mark_until_the_known_system_is_back(site):
    own, site.worker.guard = site.server.found, site.guard
    site.server.become(ids={"server": "2"}, marks=[])
    for use in site.check, site.renew, lambda: site.worker.connector:
        with pytest.raises(InDoubt):
            use()
    assert (site.mark, len(site.hub.questions), site.notes) == (0, 1, ["doubt"])
    site.server.found = own
    with pytest.raises(InDoubt):
        site.guard.admit(site.server, has_failed=False)
    site.check()
    assert (site.guard.doubt, site.hub.questions, site.notes, site.gaps) == ("", [], ["doubt", "doubt"], [])


@pytest.mark.parametrize(("has_mark", "gaps"), [(True, ["lost"]), (False, ["restored"])])
def test_a_confirmed_move_is_verified_and_counts_as_a_restore_without_the_latest_mark(site, has_mark, gaps):
    site.server.become(ids={"server": "2"}, address="there", marks=site.server.found.marks if has_mark else [])
    with pytest.raises(InDoubt):
        site.check()
    site.hub.resolve(side="a")
    site.check()
    assert (site.gaps, "move" in site.notes, site.mark, site.known.address) == (gaps, has_mark, 3, "there")


@pytest.mark.parametrize(
    ("scans_cheaply", "has_failed", "seconds", "asks"),
    [(True, False, 0, True), (False, False, 50, False), (False, True, 0, True), (False, False, 61, True)],
)
def test_only_a_system_with_a_quota_is_not_asked_at_each_connection(site, scans_cheaply, has_failed, seconds, asks):
    site.server.scans_cheaply, site.server.looks = scans_cheaply, 0
    clock.sleep(seconds)
    site.guard.admit(site.server, has_failed=has_failed)
    assert bool(site.server.looks) == asks


@pytest.mark.parametrize(
    ("task", "problem", "passes"),
    [("inbox/a", "is_down", True), ("out/a", "is_down", False), ("inbox/a", "found", False)],
)
def test_only_stored_webhooks_go_on_while_the_system_is_down_and_none_on_a_doubt(
    site, monkeypatch, task, problem, passes
):
    monkeypatch.setattr(Server, problem, Identity({"server": "2"}, "here"))
    worker = worker_for(site.hub.pipeline, task, site.hub.a.flow)
    worker.guard, connections = site.guard, []
    for _ in range(2):
        with suppress(Unavailable):
            connections.append(worker.connector)
    assert len(connections) == (2 if passes else 0)


@pytest.mark.parametrize(("read_before", "is_doubted"), [("1", True), ("3", False)])
def test_a_new_target_is_doubted_if_it_is_the_server_whose_log_another_system_has_lost(
    driven, monkeypatch, read_before, is_doubted
):
    hub = driven(a="out", b="in", kinds={"a": Server, "b": Server})
    hub.store.rows.put(f"{state.POSITIONS}b/stream", 7)
    site = Site(hub)
    site.server.become()
    monkeypatch.setattr(Server, "found", Identity({"server": "2"}, "there", ids_in_position={"server": read_before}))
    with suppress(InDoubt):
        site.check()
    assert bool(site.guard.doubt) == is_doubted
