"""When a cause begins and ends, and which causes share a message."""

import re
from pathlib import Path

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.hub.runtime.alerts import causes as module
from crdtsync.hub.runtime.alerts.causes import Causes
from crdtsync.hub.runtime.alerts.messages import WITHHELD, message_about
from crdtsync.hub.spec import Notify
from crdtsync.hub.store.logs.alerts import load_causes
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.support.clock import Clock
from tests.hub.helpers import flow, system
from tests.hub.test_operations import KEY

FILE = (
    f'[hub]\npii_key = "{KEY}"\n[entities.item]\n[entities.person.fields]\nemail = {{ pii = true }}\n'
    + system("erp") + system("crm") + flow("erp", "in") + flow("crm", "in", entity="person")
)  # fmt: skip
DOWN = [alerts.FAILING.alert(f"erp.{name} (in): refused", "erp", flow=f"erp.{name}") for name in "abcdefg"]
FAILS, ENDED = "[problem] erp: a flow or a task fails", "[ended] erp: a flow or a task fails"


class HandClock(Clock):
    now = 1_800_000_000.0

    def time(self):
        return self.now

    monotonic = time


class Watch:
    def __init__(self, store, config):
        self.store, self.config, self.causes = store, config, Causes(store)
        self.flows = []

    def look(self, present, seconds, every=10):
        """Return the messages that a working receiver gets meanwhile."""
        messages = []
        for _ in range(seconds // every):
            self.store.clock.now += every
            self.causes.observe(self.config, present, self.flows)
            messages += self.messages("up")
        return messages

    def messages(self, receiver):
        found = []
        while due := self.causes.due(receiver):
            given_up = self.causes.given_up(receiver)
            found.append(message_about(due, receiver, "node", given_up))
            self.causes.note_sent(receiver, due, given_up)
        return found

    def titles(self, present, seconds):
        return [message.title for message in self.look(present, seconds)]


@pytest.fixture
def watch(tmp_path):
    config = crdtsync.hub.parse(FILE, tmp_path / "hub.toml")
    config.hub.notify = [Notify("", "up"), Notify("", "down")]
    with crdtsync.open(tmp_path / "node") as node:
        store = State(node)
        store.clock = HandClock()
        yield Watch(store, config)


def test_an_outage_is_one_message_whatever_follows_from_it(watch):
    assert watch.titles(DOWN, 50) + watch.titles([], 30) + watch.titles(DOWN, 50) == []
    (message,) = watch.look([*DOWN, alerts.WAITING.alert("It waits.", "erp")], 200)
    assert (message.title, message.closing[0]) == (FAILS, alerts.FAILING.remedy)
    assert message.details == ["erp.a (in), erp.b (in), erp.c (in) and 4 more: refused"]
    assert watch.titles([], 50) + watch.titles(DOWN[:1], 100) == []
    assert watch.titles([], 200) == [ENDED]
    assert watch.titles(DOWN, 100) == [FAILS]


FOLLOWING = [kind for kind in alerts.KINDS.values() if kind.follows_outage]


def reading(state):
    return [{"name": "erp.z", "system": "erp", "direction": "in", "state": state}]


@pytest.mark.parametrize("kind", FOLLOWING, ids=lambda kind: kind.name)
@pytest.mark.parametrize("flows", [reading("running"), []], ids=["a source", "only a target"])
def test_a_failing_flow_holds_back_only_its_own_consequences(watch, kind, flows):
    watch.flows = flows
    consequences = [kind.alert("Of a.", "erp", flow="erp.a"), kind.alert("Also refused.", "erp", flow="erp.y")]
    assert watch.titles([DOWN[0], *consequences], 1000) == [FAILS]
    (message,) = watch.look([DOWN[0], *consequences, kind.alert("Of z.", "erp", flow="erp.z")], 1000)
    assert (message.title, message.details) == (f"[warning] erp: {kind.title}", ["Of z."])
    assert watch.titles(DOWN[:1], 100) == [f"[ended] erp: {kind.title}"]


def test_a_wait_for_a_system_is_sent_if_that_answers_and_none_of_its_tasks_fails(watch):
    wait, task = alerts.WAITING.alert("It waits.", "erp"), alerts.FAILING.alert("tables/erp on a: refused", "erp")
    watch.flows = reading("retrying")
    unverified = alerts.UNVERIFIED.alert("No answer.", "erp", flow="erp.y")
    assert watch.titles([DOWN[0], wait, unverified], 1000) == [FAILS]
    watch.flows = reading("running")
    assert watch.titles([DOWN[0], task, wait], 200) == []
    assert watch.titles([DOWN[0], wait], 200) == [f"[warning] erp: {alerts.WAITING.title}"]


@pytest.mark.parametrize("prefix", ["", "Partition 0: "])
def test_an_old_failure_does_not_hide_that_of_another_flow(watch, prefix):
    def failure(name, error):
        return alerts.FAILING.alert(f"{prefix}erp.{name} (in): {error}", "erp")

    old, outage = failure("a", "no such column"), [failure(name, "refused") for name in "abc"]
    assert watch.titles([old], 1000) + watch.titles(outage, 30) + watch.titles([old], 100) == [FAILS]
    (message,) = watch.look([old, outage[1]], 100)
    assert message.details == [outage[1].text, old.text] and "More fails than at first." in message.closing
    watch.causes = Causes(watch.store)
    assert watch.titles(outage, 1000) + watch.titles([failure("a", "timeout")], 1000) == []
    assert watch.titles([], 200) == [ENDED]


def test_a_message_that_was_under_way_does_not_count_for_a_further_failure(watch):
    watch.look(DOWN, 1000)
    under_way = watch.causes.due("down")
    watch.look([*DOWN, alerts.FAILING.alert("erp.z (out): read-only", "erp")], 100)
    watch.causes.note_sent("down", under_way, 0)
    assert [message.details[0] for message in watch.messages("down")] == ["erp.z (out): read-only"]


def test_a_cause_that_keeps_returning_ends_only_after_a_calm_hour(watch):
    titles = [title for _ in range(10) for present in (DOWN, []) for title in watch.titles(present, 120)]
    assert titles == [FAILS, ENDED, FAILS]
    assert [message.title for message in watch.look([], 8000, every=200)] == [ENDED]
    assert watch.titles(DOWN, 100) + watch.titles([], 100) == [FAILS, ENDED]


def test_a_new_run_neither_repeats_nor_ends_what_its_tasks_have_yet_to_find(watch):
    slot = alerts.SLOT.alert("It is nearly full.", "erp", "main")
    assert len(watch.titles([slot, *DOWN], 100)) == 2
    watch.causes = Causes(watch.store)
    assert watch.titles([], 100) + watch.titles(DOWN, 300) + watch.titles([slot], 100) == [ENDED]


def test_causes_of_one_kind_that_come_together_share_a_message(watch):
    first, second, third = (alerts.QUESTION.alert(f"See {id}.", "erp", id) for id in "abc")
    assert [message.details for message in watch.look([first, second], 20)] == [["See a.", "See b."]]
    assert [message.details for message in watch.look([first, second, third], 20)] == [["See c."]]


def test_a_receiver_that_was_down_learns_what_it_has_missed(watch):
    watch.look(DOWN, 100), watch.look([], 100), watch.look(DOWN, 100)
    missed, lasting = watch.messages("down")
    assert (missed.title, lasting.title) == (ENDED, FAILS) and "could not be delivered" in " ".join(missed.closing)
    watch.look(DOWN, 10)
    assert len(load_causes(watch.store)) == 1


def test_what_waits_for_a_receiver_is_bounded_and_the_loss_is_counted(watch, monkeypatch):
    monkeypatch.setattr(module, "CAUSES_MAX", 3)
    questions = [alerts.QUESTION.alert(id, "erp", id) for id in "abcde"]
    assert watch.titles([*questions, *DOWN], 100)[1:] == [FAILS] and len(load_causes(watch.store)) == 4
    watch.look(questions[3:], 200)
    assert [cause.lines for cause in load_causes(watch.store) if cause.ended is None] == [["d"], ["e"]]
    assert len(load_causes(watch.store)) == 3
    watch.look(questions[3:], 2 * 86_400, every=43_200)
    (message,) = watch.messages("down")
    assert "Earlier alerts that could not be delivered: 4." in message.closing and not watch.causes.given_up("down")


def test_personal_data_and_secrets_are_neither_stored_nor_sent(watch):
    quoting = [alerts.FAILING.alert("Key (email)=(ann@example.com)", name) for name in ("crm", "")]
    messages = watch.look([*quoting, alerts.FAILING.alert(f"{KEY} is wrong", "erp")], 100)
    assert [message.details for message in messages] == [[WITHHELD], [WITHHELD], ["*** is wrong"]]
    assert "ann@" not in str(load_causes(watch.store))


def test_the_manual_lists_each_condition_with_its_delay():
    page = (Path(__file__).parents[3] / "docs/reference/hub/causes.md").read_text()
    rows = re.findall(r"(?m)^\| `(\w+)` \| \S.* \| \S.* \| (?:none|(\d+) min) \|$", page)
    assert {name: 60 * int(delay or 0) for name, delay in rows} == {name: k.delay for name, k in alerts.KINDS.items()}


def test_only_the_others_are_notified_of_a_receiver_that_is_down(watch):
    assert len(watch.look([alerts.RECEIVER.alert("It does not answer.", "", "down")], 400)) == 1
    assert watch.messages("down") == []
