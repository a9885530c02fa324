"""Holds back the deletions whose cascade would reach rows that are to stay.

A source has moved a row to another parent, and has deleted the old one.  Until the target has that move, its
`ON DELETE CASCADE` would take the row and all below it, and a two-way flow would carry the loss back to the source.

The move may be unwritten, because its flow is behind, the target has refused it, or a conflict holds it.  Or a gap or a
restore hides it from the hub until the child's table has been verified, and the repairs have been written.
Or there is none to write, since the new parent takes over the value that the row refers to; see `reused_values.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import chain

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.kit.spelling import plain_form
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.recovery import held_rows, waits
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.ordered.reused_values import (
    AWAITS_NEXT_OWNER,
    VALUE_IS_REUSED,
    refused_writes,
    waiting_rows,
)
from crdtsync.hub.stages.outbound.ordered.tables import Reference, Tables, texts_of
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import fields_of
from crdtsync.hub.store.logs import verifications

Parts = Mapping[str, Part]  # of a transaction so far, by flow


class Cascades:
    def __init__(self, pipeline: Pipeline, tables: Tables, deliveries: Sequence[Delivery]) -> None:
        """`deliveries` are all flows into the database."""
        self._pipeline, self._tables, self._system = pipeline, tables, deliveries

    @cached_property
    def _deliveries(self) -> dict[str, Delivery]:
        return {each.flow.name: each for each in self._system}

    def insist_on_moves(self, parts: Parts) -> None:
        """Let a move overwrite an unread one if parents are deleted with it.  The log still brings that edit.

        If the reference were left alone, the cascade could take the row before the merge has decided between the moves.
        """
        for flow, part in parts.items():
            if (children := self._tables[flow].cascades) and any(item.write.deleted for item in part.items):
                for child, reference in children:
                    for item in parts[child].items if child in parts else ():
                        if expected := item.write.expected:
                            item.write.expected = {n: had for n, had in expected.items() if n not in reference.columns}

    def held(self, flow: str, deletions: list[Write], parts: Parts, refused: dict[str, Result]) -> dict[str, Result]:
        """Return by key the refusals of the deletions that have to wait, including those that are `refused` already."""
        children, held = self._tables[flow].cascades, dict[str, Result]()
        for name, reference in children:
            child = self._deliveries[name]
            if _is_behind(child, self._deliveries[flow], takes_part=name in parts):
                refusal = _refusal(f"rows of {name}, which is paused or failing. Resume or repair that flow")
                return {write.key: refusal for write in deletions}
            going = {write.key for write in deletions} if name == flow else set()
            results = _results_about(parts[name], reference) if name in parts else {}
            waiting = [*_unwritten(child, results), *self._disputed(child, reference)]
            if unwritten := [key for key in waiting if key not in going]:
                held |= self._referred_to(flow, deletions, child, reference, unwritten)
        held |= (self._in_doubt(flow, deletions, parts) if children else {}) | refused
        held |= self._with_reused_values(parts[flow], [write.key for write in deletions if write.key not in held])
        newly_held = list(held)
        while newly_held:  # in a table that refers to itself, they keep their own parents
            deletions, found = [write for write in deletions if write.key not in held], dict[str, Result]()
            for reference in (reference for name, reference in children if name == flow):
                found |= self._referred_to(flow, deletions, self._deliveries[flow], reference, newly_held)
            held, newly_held = held | found, list(found)
        return held

    def _with_reused_values(self, part: Part, deleted: list[str]) -> dict[str, Result]:
        """Refuse the deletions that reach rows, if an unwritten record is to get a value by which rows can refer."""
        parent, flow, gate = part.delivery, part.delivery.flow.name, part.delivery.gate
        if not (deleted and (keys := {reference.referenced for _, reference in self._tables[flow].cascades_by_value})):
            return {}
        waiting = chain(refused_writes(part), waiting_rows(parent, _unwritten(parent, part.results)))
        if not (wanted := {value for row in waiting for value in _plain_values(row, keys)}):
            return {}
        rows = known_rows(self._pipeline, parent, deleted)
        reused = {row.key for row in rows if not wanted.isdisjoint(_plain_values(row, keys))}
        # The gate would not know a repair from a source's deletion once the mover has taken it over.
        deletions = [each.write for each in part.items if each.write.key in reused and not gate.awaits_review(each)]
        return dict.fromkeys(self.reaching_rows(flow, deletions, ""), VALUE_IS_REUSED)

    def _disputed(self, child: Delivery, reference: Reference) -> Iterator[str]:
        """The records whose reference is not written until a person has answered its conflict."""
        flow = child.flow
        for _, conflict in self._pipeline.state.rows.items(state.OPEN_CONFLICTS):
            field = conflict.get("field")
            if conflict["entity"] == flow.entity and flow.map.get(field, flow.column_for(field)) in reference.columns:
                yield conflict["key"]

    def _in_doubt(self, flow: str, deletions: list[Write], parts: Parts) -> dict[str, Result]:
        """The deletions that would still reach rows, although the target may lack moves of those."""
        parent = self._deliveries[flow]
        if unverified := next(filter(None, (self._unverified(each, parts) for each in self._reached(flow))), ""):
            reached = f"rows that wait for the verification of {unverified}"
        elif uncopied := [each for each in self._reached(flow) if each.route.two_way and not each.first_copy.is_done]:
            reached = f"rows that wait for the first copy of {uncopied[0].flow.name}"
        elif self._may_lack_next_owner(parts[flow]):
            reached = "rows that may belong to the next owner of its unique value, if a later change brings one"
        elif parts[flow].due.last_closed != self._pipeline.state.rows.get(state.LAST_CLOSED):
            reached = "rows whose conflicts may have been answered just now"  # they are neither open nor in this turn
        else:  # a write that is repeated sends the record as it is now, without the other changes since the turn began
            reached = "rows whose changes have yet to be written"
            deletions = [
                each for each in deletions if parent.route.two_way and each.version / 1e6 > parts[flow].due.began
            ]
        return self.reaching_rows(flow, deletions, reached)

    def _may_lack_next_owner(self, part: Part) -> bool:
        """A window can end inside a transaction, after the children's changes and before their new parent's."""
        flow, share = part.delivery.flow, part.due.share
        if share is None or not self._tables[flow.name].cascades_by_value:
            return False
        return bool(share.unread or self._pipeline.boundaries.open_spans([flow.entity]))

    def reaching_rows(self, flow: str, deletions: list[Write], reached: str) -> dict[str, Result]:
        """Refuse the deletions whose cascades would reach any row.  In `reached`, {} stands for those rows' tables."""
        rows = zip(deletions, _look_up(self._deliveries[flow], deletions), strict=False)
        found = {write.key: sorted(name for name, count in row.cascade.items() if count) for write, row in rows if row}
        return {key: _refusal(reached.replace("{}", listed(tables))) for key, tables in found.items() if tables}

    def _reached(self, flow: str) -> list[Delivery]:
        """Return the deliveries that the cascades of a flow's deletions reach, at any depth."""
        return [self._deliveries[name] for name in self._tables.reached_by_deletions(flow)]

    def _unverified(self, child: Delivery, parts: Parts) -> str:
        """Return a flow whose verification may find changes of the child's rows, or has found unwritten ones."""
        pipeline, part = self._pipeline, parts.get(child.flow.name)
        written_until = part.due.began if part is not None and part.due.is_all else child.delivered_until
        if pipeline.state.rows.get(held_rows.RELEASED + child.flow.entity, 0) > written_until:
            return child.flow.name
        for flow in pipeline.config.flows_about(child.flow.entity):
            if (flow.inbound and not flow.dry_run) or flow.name == child.flow.name:
                reason = waits.reason_to_wait(pipeline.state, "delete parent", [flow])
                report = verifications.load_report(pipeline.state, flow.name, pipeline.routes[flow.name].fingerprint)
                if reason or (report is not None and report.recovered > written_until):
                    return flow.name
        return ""

    def _referred_to(
        self, flow: str, deletions: list[Write], child: Delivery, reference: Reference, keys: list[str]
    ) -> Iterator[tuple[str, Result]]:
        """The deletions of the rows to which these of the child still refer in the target."""
        referrers = {texts_of(row, reference.columns): row.key for row in known_rows(self._pipeline, child, keys)}
        referrers.pop(None, None)
        if not referrers:
            return
        is_by_key = all(name in write.key_data for write in deletions[:1] for name in reference.referenced)
        parent, deleted = self._deliveries[flow], [write.key for write in deletions]
        for row in deletions if is_by_key else known_rows(self._pipeline, parent, deleted):
            if (key := referrers.get(texts_of(row, reference.referenced))) is not None:
                reached = f"{child.flow.entity}:{key}, which has a dead letter or a conflict. Correct that first"
                yield row.key, _refusal(reached)


def _is_behind(child: Delivery, parent: Delivery, *, takes_part: bool) -> bool:
    """Return whether the child's table may lack earlier changes.  Flows that catch up together keep their order."""
    if not child.first_copy.is_done:
        return False
    if takes_part:
        return child.was_left_out and not parent.was_left_out
    return child.was_left_out or child.worker.paused


def _results_about(part: Part, reference: Reference) -> dict[str, Result]:
    """Leave out the two-way updates that have written only other columns, since a refused move is still owed."""
    writes = (item.write for item in part.items) if part.delivery.route.two_way else ()
    others = {each.key for each in writes if not each.deleted and each.changed.keys().isdisjoint(reference.columns)}
    return {key: result for key, result in part.results.items() if not (key in others and result.is_written)}


def _unwritten(child: Delivery, results: Mapping[str, Result]) -> list[str]:
    """Return the records whose last write has failed, and those whose repair the gate has yet to let through."""
    failed = [key for key, result in results.items() if not (result.is_written or result is AWAITS_NEXT_OWNER)]
    earlier = chain(child.failures.lettered(), Claims(child.worker.context.store, child.flow).withheld_repairs())
    return failed + [key for key in earlier if key not in results]


def _plain_values(row: Write, keys: Iterable[tuple[str, ...]]) -> Iterator[tuple[str, ...]]:
    """Yield a row's values in some unique keys, each after its columns.  The table may ignore their case."""
    for columns in keys:
        if (texts := texts_of(row, columns)) is not None:
            yield *columns, *map(plain_form, texts)


def _refusal(reached: str) -> Result:
    return Result("rejected", f"Through a foreign key, the deletion would change {reached}.", curable=True)


def _look_up(delivery: Delivery, writes: list[Write]) -> list[WholeRow | None]:
    """Empty if the connector cannot tell."""
    with suppress(NotImplementedError):
        return [row for some in chunks(writes) for row in delivery.worker.connector.look_up(delivery.flow, some)]
    return []


def known_rows(pipeline: Pipeline, delivery: Delivery, keys: Sequence[str]) -> list[Write]:
    """Those of the records that a flow's table has, as it has them.  Only a two-way flow remembers that."""
    mapper, rows = delivery.route.mapper, []
    if not delivery.route.two_way:
        for key in keys:
            with suppress(Invalid):
                rows.append(Write(key, mapper.key_data(key), {}, {}))
        found = zip(rows, _look_up(delivery, rows), strict=False)
        return [Write(write.key, write.key_data, row.data, {}) for write, row in found if row is not None]
    with pipeline.work() as work:
        records = work.records(delivery.flow.entity, list(keys))
        links = {record.key: work.link(record, delivery.route.link_prefix) for record in records}
        known = {key: fields_of(link.known | link.pending) for key, link in links.items() if link.exists}
    for key, values in known.items():
        with suppress(Invalid):
            rows.append(Write(key, mapper.key_data(key), mapper.shape(mapper.select(values)), {}))
    return rows
