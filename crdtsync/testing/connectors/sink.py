"""The cases for a connector that the hub writes to."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from crdtsync.hub import Connector, WholeRow, Write
from crdtsync.hub.kit import codec
from crdtsync.hub.store import state
from crdtsync.testing.connectors.fixtures import Item, Target, needed, optional
from crdtsync.testing.connectors.harness import AWKWARD_KEY, AWKWARD_TITLE, Contract, Harness, assert_check_passes
from crdtsync.testing.connectors.identities import assert_identity_lasts


class SinkContract(Contract):
    """Needs the fixture `target`: a `Target`."""

    def test_sink_gets_what_was_there_and_what_changes(self, harness: Harness, target: Target) -> None:
        harness.start()
        expected: dict[str, Item] = {"A-1": ("Kettle", 1)}
        harness.put(expected)
        harness.stop()
        harness.start(target)
        harness.wait_for(target.read, expected, "A record from before the flow's first start did not arrive.")
        harness.put({AWKWARD_KEY: (AWKWARD_TITLE, 0)})
        for quantity in range(2, 30):
            harness.node.map("item:A-1")["quantity"] = quantity
        expected = {"A-1": ("Kettle", 29), AWKWARD_KEY: (AWKWARD_TITLE, 0)}
        harness.wait_for(target.read, expected, "A new record and a changed one did not both arrive.")
        harness.node.delete("item:A-1")
        del expected["A-1"]
        harness.wait_for(target.read, expected, "A deletion did not arrive.")
        assert_check_passes(harness, target)

    def test_sink_empties_a_field(self, harness: Harness, target: Target) -> None:
        optional(target, "takes_nulls")
        harness.start(target)
        harness.put(expected := {"A": ("Kettle", 1)})
        harness.wait_for(target.read, expected, "A new record did not arrive.")
        harness.node.map("item:A")["title"] = None
        harness.wait(
            lambda: target.read() in ({"A": (None, 1)}, {"A": ("", 1)}),
            "A field that was emptied has kept its value. Write a None of `Write.data` too, or remove the field.",
        )

    def test_sink_resumes_and_takes_repeats(self, harness: Harness, target: Target) -> None:
        harness.start(target)
        expected: dict[str, Item] = {f"K{number}": ("old", number) for number in range(25)}
        harness.put(expected)
        harness.wait_for(target.read, expected, "New records did not arrive.")
        harness.stop()
        for key in list(harness.node.keys(state.CURSORS)):  # as if the hub had been killed before each commit
            harness.node.delete(key)
        for consumer in harness.node.consumers():
            if consumer.name.startswith("hub:"):
                harness.node.delete_consumer(consumer.name)
        harness.node.map("item:K3")["title"] = "new"
        harness.node.delete("item:K4")
        expected["K3"] = ("new", 3)
        del expected["K4"]
        harness.start(target)
        harness.wait_for(target.read, expected, "Changes since the hub's last run did not arrive.")

    def test_sink_takes_a_write_again_whose_answer_was_lost(self, harness: Harness, target: Target) -> None:
        """A creation, a change and a deletion are each applied twice."""
        probe, lost = harness.probe, list[Write]()

        def loses_answer(writes: Sequence[Write]) -> bool:
            if lost:
                return False
            lost.extend(writes)
            return True

        probe.loses_answer = loses_answer
        harness.start(target)
        steps: list[dict[str, Item]] = [{"A": ("Kettle", 1)}, {"A": ("Kettle", 2)}, {}]
        for expected in steps:
            if expected:
                harness.put(expected)
            else:
                harness.node.delete("item:A")
            harness.wait(lambda: lost and probe.writes, "The hub's write was not repeated and answered.")
            harness.wait_for(target.read, expected, "A repeated write left the wrong state.")
            probe.writes.clear()
            lost.clear()
        harness.put({"B": ("Pot", 1)})  # once this arrives, the hub has dealt with the last answer
        harness.wait_for(target.read, {"B": ("Pot", 1)}, "A write after a repeated one did not arrive.")

    def test_sink_keeps_its_epoch_until_it_loses_its_data(self, harness: Harness, target: Target) -> None:
        """The hub then writes the records again."""
        lose_data, epochs = optional(target, "lose_data"), harness.probe.epochs
        with harness.connector(target) as connector:
            assert connector.can("data_epoch"), (
                "The fixture has `lose_data`, but without `data_epoch` the hub cannot notice it."
            )
        harness.start(target)
        expected: dict[str, Item] = {f"K{number}": ("old", number) for number in range(5)}
        harness.put(expected)
        harness.wait_for(target.read, expected, "New records did not arrive.")
        first = _next_epoch(harness)
        harness.put({"K0": ("new", 0), "K5": ("new", 5)})
        harness.node.delete("item:K1")
        expected |= {"K0": ("new", 0), "K5": ("new", 5)}
        del expected["K1"]
        harness.wait_for(target.read, expected, "Changes did not arrive.")
        harness.stop()
        harness.start(target)
        assert _next_epoch(harness) == first, "`data_epoch` changed with ordinary writes, or with a restart of the hub."
        lose_data()
        harness.wait(lambda: epochs[-1] != first, "`data_epoch` did not change when the system lost its data.")
        harness.wait_for(target.read, expected, "The records were not written again after the system had lost them.")

    def test_sink_keeps_its_identity_and_its_marks(self, harness: Harness, target: Target) -> None:
        expected: dict[str, Item] = {"A": ("Kettle", 1)}

        def add_records() -> None:
            harness.start(target)
            harness.put(expected)
            harness.wait_for(target.read, expected, "A new record did not arrive.")
            harness.stop()

        assert_identity_lasts(harness, target, add_records)
        assert target.read() == expected, "A mark has changed the records."

    def test_sink_looks_rows_up_and_puts_them_back(self, harness: Harness, target: Target) -> None:
        """One row is overwritten and one deleted.  Once they are back, the hub's writes must still take effect."""
        with harness.connector(target) as connector:
            if not connector.can("look_up"):
                pytest.skip("The connector has no `look_up`.")
            assert connector.can("put_back"), "The connector has `look_up`, so it needs `put_back` too."
        old: dict[str, Item] = {"A": (AWKWARD_TITLE, 1), AWKWARD_KEY: ("Pot", 2)}
        harness.start(target)
        harness.put(old | {"C": ("Gone", 3)})
        harness.wait_for(target.read, old | {"C": ("Gone", 3)}, "New records did not arrive.")
        harness.node.delete("item:C")
        harness.wait_for(target.read, old, "A deletion did not arrive.")
        harness.wait(lambda: any(write.deleted for write in harness.probe.writes), "`write` did not return.")
        harness.stop()
        last = {write.key: write for write in harness.probe.writes}
        deletion = Write(AWKWARD_KEY, last[AWKWARD_KEY].key_data, {}, {}, deleted=True)
        with harness.connector(target) as connector:
            contents = _contents(connector, last["C"], last["A"], deletion)
        assert target.read() == old, "`look_up` has changed the records."

        harness.start(target)
        harness.put({"A": ("New", 4)})
        harness.node.delete(f"item:{AWKWARD_KEY}")
        harness.wait_for(target.read, {"A": ("New", 4)}, "Changes did not arrive.")
        harness.stop()
        for failure in ("`put_back` did not make the rows what they were.", "A repeat of `put_back` did harm."):
            with harness.connector(target) as connector:
                results = connector.put_back(connector.flows[0], contents)
            assert [result.status for result in results] == ["ok", "ok"], f"{failure} It returned {results}."
            harness.wait_for(target.read, old, failure)

        harness.start(target)
        harness.put({"A": ("Newer", 5)})
        harness.wait(lambda: target.read().get("A") == ("Newer", 5), "A write after `put_back` did not take effect.")

    def test_sink_survives_an_outage(self, harness: Harness, target: Target) -> None:
        outage, probe = needed(target, "outage"), harness.probe
        harness.start(target)
        expected: dict[str, Item] = {"A": ("before", 1), "B": ("before", 2)}
        harness.put(expected)
        harness.wait_for(target.read, expected, "New records did not arrive.")
        probe.outages.clear()
        expected = {"A": ("during", 1), "C": ("during", 3)}
        with outage():
            harness.put(expected)
            harness.node.delete("item:B")
            # The first failure is that of an open connection, and the second that of a new one.
            harness.wait(lambda: len(probe.outages) >= 2, "`write` did not raise Unavailable during the outage.")
        harness.wait_for(target.read, expected, "Changes that were made during the outage did not arrive after it.")

    def test_sink_rejects_one_record_and_takes_the_others(self, harness: Harness, target: Target) -> None:
        refused = needed(target, "refused")
        harness.dead_letters_allowed = 1
        harness.start(target)
        harness.put({"A": ("Kettle", 1), "B": refused, "C": ("Pot", 3)})
        expected: dict[str, Item] = {"A": ("Kettle", 1), "C": ("Pot", 3)}
        harness.wait(harness.dead_letters, 'The refused record is no dead letter. Return Result("rejected", reason).')
        (letter,) = harness.dead_letters()
        assert letter["key"] == "B", f"{letter['key']} was rejected in place of B. Return the results in order."
        assert letter["reason"], "The rejection has no reason. Operators see it in the dead letter."
        harness.wait_for(target.read, expected, "A refused record held up the others of its batch.")
        expected["B"] = ("Corrected", 2)
        harness.put({"B": expected["B"]})
        harness.wait_for(target.read, expected, "A record that was refused did not arrive after its correction.")
        harness.wait(lambda: not harness.dead_letters(), "The dead letter stayed after the record's correction.")


def _contents(connector: Connector, absent: Write, present: Write, deletion: Write) -> list[object]:
    """Return the contents of the rows of `present` and `deletion`, as the hub would load them from its store."""
    __tracebackhide__ = True
    try:
        rows = connector.look_up(connector.flows[0], [absent, present, deletion])
    except NotImplementedError:
        pytest.skip("The flow destroys nothing.")
    assert len(rows) == 3 and rows[0] is None, "`look_up` must return None for a write whose row is absent."
    found = [row for row in rows if isinstance(row, WholeRow)]
    assert len(found) == 2, "`look_up` must return a WholeRow for each row that exists, even without `Write.ref`."
    assert {name: str(found[0].data.get(name)) for name in present.data} == {
        name: str(value) for name, value in present.data.items()
    }, "`WholeRow.data` differs from what was written. It must have the shape of a scan's event."
    return [codec.unpack(codec.pack(row.content)) for row in found]


def _next_epoch(harness: Harness) -> str:
    """The answer to a call that begins after now."""
    __tracebackhide__ = True
    epochs = harness.probe.epochs
    count = len(epochs) + 2
    harness.wait(
        lambda: len(epochs) >= count, "The hub got no `data_epoch`. It asks only for flows with `lists_records`."
    )
    return epochs[-1]
