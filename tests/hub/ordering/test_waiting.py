"""Which records wait behind a held row, given the ties of their changes."""

from types import SimpleNamespace

from crdtsync.hub.stages.outbound.ordered.ties import TiedChange, record_tie
from crdtsync.hub.stages.outbound.ordered.waiting import Waiting


class Held:
    lock = SimpleNamespace(flow=SimpleNamespace(name="flow"))


def waiting_for(*keys):
    waiting = Waiting()
    for key in keys:
        waiting.add_row(Held(), [record_tie(("flow", key))])
    return waiting


def transaction(keys, *, offers=(), needs=()):
    ties = {key: [("transaction", keys), record_tie(("flow", key))] for key in keys}
    return [TiedChange(("flow", key), [*own, *offers], [*own, *needs]) for key, own in ties.items()]


def keys_in(waiting):
    return "".join(key for key in "abcdef" if waiting.group_of(("flow", key)))


def test_an_earlier_transaction_waits_only_if_it_is_still_undelivered():
    together, in_turn = waiting_for("a"), waiting_for("a")
    together.add_changes([*transaction("bc"), *transaction("de"), *transaction("ab")])
    for keys in "bc", "de", "ab":
        in_turn.add_changes(transaction(keys))
    assert (keys_in(together), keys_in(in_turn)) == ("abc", "ab")


def test_a_child_waits_for_its_parent_and_a_parent_not_for_its_child():
    waiting = waiting_for("a")
    changes = transaction("ab", offers=[("parent", "b")], needs=[("parent", "d")])
    waiting.add_changes(
        changes + transaction("c", needs=[("parent", "b")]) + transaction("d", offers=[("parent", "d")])
    )
    assert keys_in(waiting) == "abc"


def test_a_transaction_that_connects_two_groups_makes_both_wait_for_both_rows():
    waiting = waiting_for("a", "b", "f")
    waiting.add_changes([*transaction("ac"), *transaction("bd"), *transaction("cd")])
    group = waiting.group_of(("flow", "c"))
    assert len(group.held) == 2
    waiting.remove(group)
    assert (keys_in(waiting), waiting.size) == ("f", 1)
