"""Verified means equal: what an API ignores, leaves out or no longer lists, and edits that cannot be sent to it."""

import dataclasses
from datetime import UTC, datetime, timedelta

import pytest

from crdtsync.hub import Event, Page, Result
from crdtsync.hub.mapping.own_forms import is_own_form
from crdtsync.hub.operations import letters, views
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.safety.verification import passes
from crdtsync.hub.stages.outbound import failures, ignored_values
from crdtsync.hub.tasks import budget
from tests.hub import fakes
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle

ON_REQUEST = "verify_every = 0\nlatency_max = 0\n"


class Api(fakes.Log):
    """Its `memory` can have `unlisted` and `unfetchable` ids, and `details`: fields that only single reads have."""

    marks_own_writes = False
    scans_cheaply = True

    def lists_records(self, flow):
        return self.memory.lists

    def stream(self, position):
        for page in super().stream(position):
            yield Page([dataclasses.replace(event, own=False) for event in page.events], page.position)

    def scan(self, flow, position):
        memory = self.memory
        events = self._read(id for _, id in sorted(memory.records) if id not in memory.unlisted)
        for event in events:
            event.data = {name: value for name, value in event.data.items() if name not in memory.details}
        yield Page(events)

    def fetch(self, flow, refs):
        return self._read(id for id in refs if id not in self.memory.unfetchable)

    def _read(self, ids):
        memory = self.memory
        now = {"version": len(memory.log), "current": True}
        return [Event("", dict(memory.get(id) or {"id": id}), not memory.get(id), ref=id, **now) for id in ids]


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(budget, "SHARE", 1)
    monkeypatch.setattr(passes, "COMMIT_SLACK", 0)


class Site:
    """An API with three tickets, and an application that the hub reads and writes."""

    def __init__(self, hub, systems):
        self._hub, self._systems, self.api, self.app = hub, systems, systems["api"], systems["app"]
        self.api.unlisted, self.api.unfetchable, self.api.details = set(), set(), set()
        self.api.lists = True
        for id in "ABC":
            self.api.put(id, state="open", body=f"About {id}")

    def start(self, direction="both", keys="", entity=""):
        text = f"[entities.item]\n{entity}\n" + system("app") + f'[systems.api]\ntype = "{__name__}:Api"\n'
        text += flow("api", direction, ON_REQUEST + keys) + flow("app", "both", ON_REQUEST)
        self.running = ready(self._hub(text))
        self.store = self.running.pipeline.state
        until(lambda: self.app.get("C"))
        self.settle()

    def settle(self):
        settle(self.running)

    def stores(self, change):
        """The API stores `change(write, values)` in place of a write's values."""

        def answer(write):
            self.api.writes.append(write)
            return Result(event=self.api.put(write.key, **change(write, dict(write.changed))))

        self.api.answer = answer

    def letters(self):
        return list(views.dead_letters(self.store))

    def reconcile(self, **options):
        return Reconciler(self.store, self.running.config).with_store("api", **options)[0]

    def drift(self):
        """Return what verification says about the API, after checking that `reconcile` counts the same."""
        self.settle()
        clock.sleep(1.1)  # a change of the last second may be in flight
        (verified,) = verify(self.store, "api", wait=20)
        self.settle()
        listed = self.reconcile()
        assert verified["done"] and verified["drift"] == listed["different"] - listed["tolerated"]
        return verified["detail"]


@pytest.fixture
def site(hub, systems):
    return Site(hub, systems)


def ignoring_state(write, values):
    return values | {"state": "open"}


# -- values that are ignored


def test_a_value_that_a_creation_ignores_is_sent_as_an_update(site):
    site.start()
    site.stores(lambda write, values: values if site.api.get(write.key) else values | {"state": "open"})
    site.app.put("D", state="closed", body="Done")
    until(lambda: site.api.get("D", "state") == "closed")
    assert (site.drift(), site.letters(), site.app.get("D", "state")) == ("", [], "closed")
    assert [write.changed for write in site.api.writes[1:]] == [{"state": "closed"}]


@pytest.mark.parametrize("value", ["closed", None])
@pytest.mark.parametrize("cure", ["set back", "changed there", "replayed"])
def test_a_value_that_is_ignored_twice_is_a_dead_letter_until_its_cause_ends(site, value, cure):
    site.start()
    site.stores(ignoring_state)
    site.app.put("A", state=value)
    until(site.letters)
    site.settle()
    assert (len(site.api.writes), verify(site.store, "api", wait=20)[0]["drift"]) == (2, 1)
    site.app.put("A", body="Other fields go on")
    until(lambda: site.api.get("A", "body") == "Other fields go on")
    assert "item:A differs in `state`" in site.drift()
    (letter,) = site.letters()
    assert ("`state`" in letter["reason"], site.app.get("A", "state")) == (True, value)
    site.api.answer = lambda write: None
    if cure == "replayed":
        letters.replay(site.store, [letter["id"]])
    elif cure == "set back":
        site.app.put("A", state="open")
    else:
        site.api.put("A", state=value)
    until(lambda: not site.letters())
    assert (site.drift(), site.api.get("A")) == ("", site.app.get("A"))


@pytest.mark.parametrize("blank", [{}, {"url": None}, {"url": ""}])
def test_what_a_creation_gives_a_read_only_field_reaches_the_other_systems(site, blank):
    site.start(keys='map = { state = "state", url = "url" }\nread_only = ["url"]')
    site.stores(lambda write, values: values | {"url": "/tickets/4"})
    site.app.put("D", state="open", **blank)
    until(lambda: site.app.get("D", "url") == "/tickets/4")
    assert site.drift() == ""
    site.api.put("D", url="/archive/4")
    until(lambda: site.app.get("D", "url") == "/archive/4")


def test_a_field_that_is_always_ignored_makes_few_letters(site, monkeypatch):
    monkeypatch.setattr(failures, "IGNORED_MAX", 2)
    site.start()
    site.stores(ignoring_state)
    for id in "ABCDE":
        site.app.put(id, state="closed")
    assert site.drift() and (len(site.letters()), site.reconcile()["differing"]) == (2, 5)


def test_a_flow_can_accept_any_value_in_a_field(site):
    site.start(keys='may_differ = ["state"]')
    site.stores(ignoring_state)
    site.app.put("A", state="closed")
    assert (site.drift(), site.letters(), len(site.api.writes)) == ("", [], 1)


@pytest.mark.parametrize("direction", ["both", "out"])
def test_a_letter_ends_once_the_file_accepts_what_the_system_has(site, direction):
    site.api.lists = direction == "both"
    site.app.put("C")
    site.start(direction)
    site.stores(ignoring_state)
    site.app.put("A", state="closed")
    until(site.letters)
    site.running.stop()
    site.start(direction, 'may_differ = ["state"]')
    until(lambda: not site.letters())
    assert direction == "out" or site.drift() == ""


@pytest.mark.parametrize("keys", ["", 'map = { state = "state" }'])
def test_a_target_that_cannot_be_listed_is_judged_by_its_answers(site, monkeypatch, keys):
    monkeypatch.setattr(failures, "IGNORED_MAX", 2)
    site.api.lists = False
    site.app.put("C")
    site.start("out", keys)
    site.stores(lambda write, values: values if site.api.get(write.key) else values | {"state": "open"})
    site.app.put("D", state="closed")
    until(lambda: site.api.get("D", "state") == "closed")
    site.stores(ignoring_state)
    site.api.writes.clear()
    for id in "ABC":
        site.app.put(id, state="closed")
    until(lambda: len(site.api.writes) == 6)
    clock.sleep(5)
    assert (len(site.api.writes), [each["key"] for each in site.letters()]) == (6, ["A", "B"])
    site.app.put("A", state="Open")
    until(lambda: len(site.letters()) == 1)


def test_a_value_that_an_earlier_release_took_for_a_form_is_sent_again(site, monkeypatch):
    site.start()
    site.stores(lambda write, values: values | {"state": "open", "body": values["body"].strip()})
    with monkeypatch.context() as patch:
        patch.setattr(ignored_values, "ignored_in", lambda *_: {})
        site.app.put("D", state="closed", body=" Done ")
        site.settle()
    assert [each["field"] for each in site.reconcile()["differences"]] == ["state"]
    site.api.answer = lambda write: None
    assert (site.drift(), site.api.get("D")) == ("", {"id": "D", "state": "closed", "body": "Done"})


@pytest.mark.parametrize(
    ("found", "written", "is_form"),
    [
        ("19.99", "19.994", "always"), (25, "25.0", "always"), ("", None, "always"), (0, None, "always"),
        ("Tea &amp; cake", " Tea & cake", "always"), ("<p>Hot</p>\n", "Hot", "always"),
        ("a alert(1)", "a <script>alert(1)</script>", "always"), ("a", "a <script>alert(1)</script>", "always"),
        ("groesse-xl", "Größe XL", "always"), ("creme-brulee", "Crème brûlée", "always"),
        ("%d1%87%d0%b0%d0%b9", "Чай", "always"), (["a", "b"], ["b", "a"], "always"), ({"id": 3}, 3, "always"),
        ("2026-03-01T00:00:00Z", "2026-03-01", "always"),
        ("open", None, "if changed"), ("tea-2", "Tea", "if changed"), ("+4930123", "030123", "if changed"),
        ("https://a.example/", "a.example", "if changed"), ("a, b", "b,a", "if changed"),
        ("2026-03-01T23:59:59Z", "2026-03-01T09:00:00Z", "if changed"), ([{"id": 15}], [], "if changed"),
        (["a", "b"], "a,b", "if changed"), (["https://cdn.example/1"], ["https://a.example/a.png"], "if changed"),
        ([{"id": 9, "src": "x"}], [{"id": 0}], "if changed"),
        ({"city": "Bonn"}, {"city": "bonn", "pin": 1}, "if changed"),
        (["a"], ["a", "b"], "never"), (["user"], ["admin"], "never"), ([{"id": 1}], [1, 2], "never"),
        ({"city": "Bonn", "zip": "53111"}, {"city": "Bonn", "zip": "53113"}, "never"),
        ("open", "closed", "never"), ("active", "inactive", "never"), ("not started", "started", "never"),
        ("Release 1", "Release 2", "never"), (None, "x", "never"), ([], ["bug"], "never"), (100, 150, "never"),
        (False, True, "never"), ("5", "-5", "never"), ("15", "1.5", "never"), ("Too long", "Too long a text", "never"),
        ("2026-03-01", "2026-04-01", "never"), ("<p>Old</p>", "<p>New</p>", "never"),
    ],
)  # fmt: skip
def test_an_own_form_is_a_spelling_or_a_rounding(found, written, is_form):
    verdicts = [is_own_form(found, written, has_changed=each) for each in (False, True)]
    assert verdicts == {"always": [True, True], "if changed": [False, True], "never": [False, False]}[is_form]


def test_a_target_that_rounds_times_is_no_excuse_for_another_time(hub, systems):
    erp, cache, shipped = systems["erp"], systems["cache"], datetime.fromtimestamp(int(clock.time()) + 0.25, UTC)
    cache.answer = lambda write: Result(event=cache.put(write.key, at=write.data["at"].replace(microsecond=0)))
    erp.put("A", at=shipped)
    flows = flow("erp", "in", ON_REQUEST) + flow("cache", "out", ON_REQUEST)
    running = ready(hub("[entities.item]\n" + system("erp") + system("cache") + flows))
    store = running.pipeline.state
    until(lambda: cache.get("A"))
    clock.sleep(1.1)
    verify(store, "cache", wait=20)
    assert Reconciler(store, running.config).between("erp", "cache")[0]["different"] == 0
    cache.get("A")["at"] -= timedelta(hours=1)
    assert Reconciler(store, running.config).with_store("cache")[0]["different"] == 1
    verify(store, "cache", wait=20)
    assert cache.get("A", "at") == shipped.replace(microsecond=0)


# -- fields that are left out


@pytest.mark.parametrize("ids", ["A", "ABC"])
def test_a_field_that_the_system_now_leaves_out_is_emptied(site, ids):
    site.start()
    for id in ids:
        del site.api.get(id)["body"]
        site.api.put(id)
    site.settle()
    assert site.reconcile()["differing"] == len(ids)
    assert site.drift() == ""
    assert [id for id in "ABC" if site.app.get(id, "body") is None] == list(ids)
    assert not site.api.writes


def test_a_field_that_only_single_reads_have_is_kept(site):
    site.start()
    site.api.details.add("body")
    assert (site.drift(), site.app.get("A", "body")) == ("", "About A")


def test_a_field_that_many_records_have_lost_waits_for_a_person(site):
    for number in range(12):
        site.api.put(f"{number}", email="a@example.org")
    site.start()
    for number in range(12):
        del site.api.get(f"{number}")["email"]
    assert "no longer shows the field" in site.drift()
    assert site.app.get("0", "email") and site.reconcile(fix=True)["queued"] == 12
    until(lambda: site.app.get("0", "email") is None)
    assert site.drift() == ""


def test_a_null_that_the_system_does_not_show_is_written_once(site):
    def answer(write):
        site.api.writes.append(write)
        del site.api.get("A")["body"]
        return Result(event=site.api.put("A"))

    site.start()
    site.api.answer = answer
    site.app.put("A", body=None)
    assert (site.drift(), len(site.api.writes)) == ("", 1)


# -- records that are not listed


def test_a_record_that_only_the_listing_lacks_is_no_difference(site):
    site.start()
    site.api.unlisted.add("A")
    assert (site.drift(), site.reconcile()["different"], bool(site.app.get("A"))) == ("", 0, True)


def test_a_record_about_which_the_system_says_nothing_is_drift(site):
    site.start()
    site.api.unlisted.add("A")
    site.api.unfetchable.add("A")
    assert "item:A is missing. api no longer lists it" in site.drift()
    assert site.app.get("A")


def test_rows_from_before_a_flow_without_a_backfill_are_no_drift(site):
    site.api.records["", "old"] = {"id": "old"}
    site.app.put("C")
    site.start("in", "backfill = false")
    assert (site.drift(), site.reconcile()["extra"]) == ("", 4)


# -- edits that cannot be sent


@pytest.mark.parametrize(
    ("direction", "keys"), [("in", ""), ("both", 'map = { state = "state", body = "body" }\nread_only = ["state"]')]
)
@pytest.mark.parametrize("cure", ["app", "api"])
def test_an_edit_that_cannot_be_sent_is_drift_until_one_side_changes(site, direction, keys, cure):
    site.start(direction, keys)
    site.app.put("A", state="closed", note="The API has no such field")
    assert "item:A differs in `state`. It was edited in app" in site.drift()
    assert (site.app.get("A", "state"), site.api.get("A", "state"), site.letters()) == ("closed", "open", [])
    getattr(site, cure).put("A", state="open" if cure == "app" else "closed")
    assert site.drift() == ""


@pytest.mark.parametrize(
    ("keys", "entity"),
    [("may_differ = true", ""), ("", 'fields.state = { merge = "rank", order = ["app", "api"] }')],
)
def test_a_file_can_say_that_a_source_may_differ(site, keys, entity):
    site.start("in", keys, entity)
    site.app.put("A", state="closed")
    assert site.drift() == ""


# -- the dead letters of events

TYPED = 'fields = { state = {}, body = {}, hours = { type = "integer" } }\nrules = { few = "!hours || hours < `100`" }'


@pytest.mark.parametrize("name", ["api", "app"])
@pytest.mark.parametrize("cure", ["corrected", "deleted", "corrected unheard"])
def test_a_record_has_one_letter_until_a_later_change_is_taken_in(site, name, cure):
    site.start(entity=TYPED)
    source = getattr(site, name)
    for hours in ("many", "more", 500):
        source.put("A", hours=hours)
        site.settle()
    (letter,) = site.letters()
    assert letter["payload"]["hours"] == 500
    if cure == "deleted":
        source.emit(Event("", {"id": "A"}, deleted=True, ref="A"))
    elif cure == "corrected":
        source.put("A", hours=5)
    else:
        source.get("A")["hours"] = 5
        source.put("B", hours=1)
        verify(site.store, name, wait=20)
    until(lambda: not site.letters())


def test_a_later_event_with_other_fields_leaves_the_letter(site):
    site.start(entity=TYPED)
    site.api.emit(Event("", {"id": "A", "hours": "many"}))
    site.api.emit(Event("", {"id": "A", "body": "Only this"}))
    until(lambda: site.app.get("A", "body") == "Only this")
    assert len(site.letters()) == 1


def test_verifications_add_no_letters_for_a_record_without_a_key(site):
    site.start()
    site.api.unlisted.add("A")
    for views_so_far in range(3):
        site.api.get("A").update(id=None, views=views_so_far)
        assert "item:A is missing" in site.drift()
    assert len(site.letters()) == 1
    site.running.stop()
    site.start()
    site.api.unlisted.clear()
    site.api.put("A")
    until(lambda: not site.letters())
