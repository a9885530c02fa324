"""Merge policies, the conflict log and the review queue."""

from decimal import Decimal

import pytest

from crdtsync.hub.connector import Event, Result
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, rows, system, until
from tests.hub.idleness import settle


def longest(candidates):
    return max((one.value for one in candidates), key=len)


class Two:
    """Two systems in step on the field `x` of the record K."""

    def __init__(self, hub, systems, field, initial):
        self.a, self.b, self.systems = systems["a"], systems["b"], systems
        text = f"[entities.item.fields]\nx = {field}\n" + system("a") + system("b", "Shop")
        self.text, self.hub = text + flow("a", "both") + flow("b", "both"), hub
        self.a.put("K", x=initial)
        self.running = ready(hub(self.text))
        self.agree(initial)

    def concurrently(self, in_a, in_b):
        """Edit in a, then in b, with no hub in between."""
        self.running.stop()
        self.a.put("K", x=in_a)
        self.b.put("K", x=in_b)
        self.running = self.hub(self.text)
        settle(self.running)

    def values(self):
        return self.a.get("K", "x"), self.b.get("K", "x"), self.running.node.map("item:K").get("x")

    def agree(self, value):
        until(lambda: self.values() == (value,) * 3)
        settle(self.running)
        assert self.values() == (value,) * 3

    def queue(self):
        return rows(self.running, state.OPEN_CONFLICTS)

    def log(self):
        return rows(self.running, state.CLOSED_CONFLICTS)

    def resolve(self, value):
        (conflict,) = self.queue()
        request = {"resolve": conflict["id"], "value": value, "by": "ada", "reason": "checked"}
        queues.put(self.running.pipeline.state, queues.MERGE, request)


@pytest.mark.parametrize(
    ("field", "initial", "in_a", "in_b", "merged", "logged"),
    [
        ('"lww"', "i", "a", "b", "b", True),
        ('"fww"', None, "a", "b", "a", True),
        ('"max"', 1, 9, 5, 9, True),
        ('"min"', 7, 2, 5, 2, True),
        ('{ merge = "rank", order = ["a", "b"] }', "i", "a", "b", "a", True),
        ('"union"', ["old", "sale"], ["new", "old", "sale"], ["sale"], ["new", "sale"], False),
        ('"sum"', 10, 13, 8, 11, False),
        ('"sum"', 0.1, 0.3, 0.2, 0.4, False),
        ('"tests.hub.test_conflicts:longest"', "i", "long", "b", "long", True),
    ],
)
def test_concurrent_edits_merge_by_policy(hub, systems, field, initial, in_a, in_b, merged, logged):
    two = Two(hub, systems, field, initial)
    two.concurrently(in_a, in_b)
    two.agree(merged)
    sides = [{side["system"]: side["value"] for side in conflict["sides"]} for conflict in two.log()]
    assert ({"a": in_a, "b": in_b} in sides) == logged
    assert not two.queue()


@pytest.mark.parametrize("policy", ["lww", "manual"])
def test_edits_in_turn_are_no_conflict(hub, systems, policy):
    two = Two(hub, systems, f'"{policy}"', "i")
    for editor, value in ((two.b, "1"), (two.b, "2"), (two.a, "3"), (two.b, "i")):
        editor.put("K", x=value)
        two.agree(value)
    two.running.node.map("item:K")["x"] = "4"
    two.agree("4")
    assert two.log() == two.queue() == []


def test_an_edit_from_a_slow_clock_follows_what_it_replaced(hub, systems):
    two = Two(hub, systems, '"lww"', "i")
    edit = two.a.put("K", x="a")
    two.agree("a")
    with two.b.lock:
        two.b.records["", "K"]["x"] = "b"
        two.b.emit(type(edit)("", {"id": "K", "x": "b"}, time=edit.time - 60))
    two.agree("b")


def test_manual_conflict_waits_and_its_resolution_reaches_every_system(hub, systems):
    two = Two(hub, systems, '{ merge = "manual", priority = 3, deadline = "1h" }', "i")
    two.concurrently("a", "b")
    (conflict,) = two.queue()
    assert (conflict["kind"], conflict["priority"], round(conflict["deadline"] - conflict["time"])) == (
        "manual",
        3,
        3600,
    )
    assert {side["system"]: side["value"] for side in conflict["sides"]} == {"a": "a", "b": "b"}
    two.b.put("K", x="b2")
    settle(two.running)
    assert two.values()[:2] == ("a", "b2")
    two.resolve("c")
    two.agree("c")
    (closed,) = two.log()
    assert (closed["status"], closed["value"], closed["by"], closed["reason"]) == ("resolved", "c", "ada", "checked")
    two.b.put("K", x="later")
    two.agree("later")
    assert not two.queue()


def test_manual_conflict_lapses_when_the_systems_agree(hub, systems):
    two = Two(hub, systems, '"manual"', "i")
    two.concurrently("a", "b")
    two.a.put("K", x="b")
    two.agree("b")
    assert (two.queue(), [conflict["status"] for conflict in two.log()]) == ([], ["lapsed"])


@pytest.mark.parametrize("policy", ['"lww"', '"rank", order = ["a", "b"]', '"sum"'])
@pytest.mark.parametrize("chosen", ["100", "150"])
def test_a_large_change_waits_for_review(hub, systems, policy, chosen):
    two = Two(hub, systems, f'{{ merge = {policy}, type = "decimal", review_above = "10%" }}', Decimal(95))
    two.a.put("K", x=Decimal(100))
    two.agree(100)
    two.a.put("K", x=Decimal(150))
    settle(two.running)
    assert two.values() == (150, 100, 100)
    two.resolve("not a number")
    until(lambda: "not a number such as" in two.queue()[0]["reason"])
    two.resolve(chosen)
    two.agree(Decimal(chosen))
    two.a.put("K", x=Decimal(chosen) + 1)
    two.agree(Decimal(chosen) + 1)
    assert not two.queue()


def test_a_policy_that_fails_holds_the_field(hub, systems):
    two = Two(hub, systems, '"max"', 1)
    two.b.put("K", x="text")
    until(two.queue)
    assert (two.queue()[0]["kind"], two.values()) == ("error", (1, "text", 1))
    two.resolve(4)
    two.agree(4)


def test_initial_values_follow_the_order_of_the_systems_and_nulls_give_way(hub, systems):
    systems["a"].put("K", x="a", y=None)
    systems["b"].put("K", x="b", y="b")
    running = hub("[entities.item]" + system("a") + system("b", "Shop") + flow("b", "both") + flow("a", "both"))
    until(lambda: systems["a"].get("K") == systems["b"].get("K") == {"id": "K", "x": "a", "y": "b"})
    assert [conflict["field"] for conflict in rows(running, state.CLOSED_CONFLICTS)] == ["x"]


@pytest.mark.parametrize("late", ["a", "b"])
@pytest.mark.parametrize(("keys", "kind"), [("", "creation"), ('key_clash = "merge"', "manual")])
def test_different_initial_values_of_a_manual_field_wait_for_a_person(hub, systems, late, keys, kind):
    text = f'[entities.item]\n{keys}\nfields.x = "manual"' + system("a") + system("b")
    for name in "ab":
        systems[name].put("K", x=name)
    ready(hub(text + flow("b" if late == "a" else "a", "both"))).stop()
    running = ready(hub(text + flow("a", "both") + flow("b", "both")))
    settle(running)
    assert [conflict["kind"] for conflict in rows(running, state.OPEN_CONFLICTS)] == [kind]
    assert (systems["a"].get("K", "x"), systems["b"].get("K", "x")) == ("a", "b")


def test_an_earlier_edit_that_arrives_late_opens_a_manual_conflict(hub, systems):
    two = Two(hub, systems, '"manual"', "i")
    earlier = clock.time()
    two.a.answer = lambda write: Result("rejected", "offline")
    two.b.put("K", x="b")
    settle(two.running)
    two.a.emit(Event("", {"id": "K", "x": "a"}, time=earlier))
    until(two.queue)
    with two.running.pipeline.work() as work:  # merging again does not settle it
        work.record("item", "K").touch(None)
    assert [[side["value"] for side in conflict["sides"]] for conflict in two.queue()] == [["a", "b"]]
