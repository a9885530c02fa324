"""Lists and withdraws the answers that hold for later conflicts too, such as those given with `always`."""

from __future__ import annotations

from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.errors import NotFound
from crdtsync.hub.operations.partitions import in_partition, partitions_with
from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.records import duplicates
from crdtsync.hub.stages.merge import repeats
from crdtsync.hub.store.logs import allowances
from crdtsync.hub.store.logs.counter_log import ACCEPTED
from crdtsync.hub.store.state import State

DUPLICATES = {duplicates.SAME: "merged", duplicates.DIFFERENT: "kept apart"}


def remembered_answers(store: State) -> list[Row]:
    """Return a row for each flow and kind of event.  One that a partition remembers has that `partition`.

    An answer about a counter's repeats has the column in place of a flow, and one about duplicates the entity.
    """
    hub = describe(store)
    # An answer about dropped data has the name of the copy's system.
    systems = {flow.name: flow.system for flow in hub.flows if flow.inbound} | {name: name for name in hub.systems}
    rows: list[Row] = [
        {
            "flow": name, "kind": each.kind, "effect": each.sentence(system), "by": each.by,
            "time": instant(each.time or None), "reason": each.reason, "conflict": each.conflict,
        }
        for name, system in systems.items()
        for each in allowances.stored(store, name)
    ]  # fmt: skip
    rows += [
        {
            "flow": column, "kind": repeats.KIND, "effect": repeats.effect_of(each), "by": each["by"],
            "time": instant(each["time"]), "reason": each["reason"], "conflict": each["conflict"],
        }
        for column, each in store.rows.items(ACCEPTED)
    ]  # fmt: skip
    rows += [
        {
            "flow": each.entity, "kind": duplicates.KIND, "by": each.by, "time": instant(each.time), "conflict": id,
            "effect": f"Two new rows with one {listed(each.fields)} are {DUPLICATES[each.side]}.",
            "reason": each.reason,
        }
        for id, each in duplicates.all_answers(store).items()
        if each.side and each.is_about_table
    ]  # fmt: skip
    for number in partitions_with(hub, ""):
        rows += [row | {"partition": number} for row in in_partition(store, number, remembered_answers)]
    return rows


def withdraw(store: State, flow: str, kind: str = "") -> list[Row]:
    """Forget a flow's answer for one kind of event, or for all.  Returns them.  Raises NotFound if there is none."""
    rows = remembered_answers(store)
    if not (found := [row for row in rows if row["flow"] == flow and kind in ("", row["kind"])]):
        others = ", ".join(dict.fromkeys(f"{row['flow']} {row['kind']}" for row in rows))
        what = f"no answer of the kind {kind!r}" if kind else "no answer"
        raise NotFound(f"The hub remembers {what} for the flow {flow!r}.", hint=f"It remembers: {others or 'none'}.")
    allowances.withdraw(store, flow, [row["kind"] for row in found])
    if any(row["kind"] == repeats.KIND for row in found):
        store.rows.delete(ACCEPTED + flow)
    store.rows.delete_all([duplicates.ANSWERS + row["conflict"] for row in found if row["kind"] == duplicates.KIND])
    store.node.sync()
    for number in {row["partition"] for row in found if "partition" in row}:
        in_partition(store, number, withdraw, flow, kind)
    return found
