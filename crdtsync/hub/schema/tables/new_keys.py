"""Follows a model whose primary key has changed, so that its entity's `key` no longer tells the rows apart.

Records cannot move to other keys.  So the copy is dropped, and a new entity reads the table and copies it again; see
`schema/new_tables/endings.py`.  That needs no person unless the copy has something that the model lacks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.reading import record_keys
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.schema.tables import dropped_tables
from crdtsync.hub.schema.tables.copies import Copies, successions
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.questions import Case, Cases
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS

KEYS_AT_ONCE = 1000


class NewKeys:
    """Of one system.  `model_of` returns a flow's likeness and the catalogue of its model."""

    def __init__(self, model_of: Callable[[Flow], tuple[Likeness | None, Catalogue]]) -> None:
        self._model_of = model_of
        self._digests: dict[str, tuple[str, float]] = {}  # by entity: of the copy's rows, and when it was taken

    def follow(self, copies: Copies, flows: Sequence[Flow]) -> None:
        store = copies.pipeline.state
        due = {(model, name) for model in {flow.table_like for flow in flows} for name in successions(store, model)}
        for case in (each for each in copies.cases.about("key") if (each.model, each.entity) not in due):
            copies.cases.close(case, "The table has changed again.")
        self._digests = {name: self._digests[name] for _, name in due if name in self._digests}
        for flow in (each for each in flows if (each.table_like, each.entity) in due):
            case = copies.cases.find("key", flow.entity) or copies.cases.new("key", flow.entity, "", flow.table_like)
            with copies.attempt(f"give the table {flow.resource} its new key"):
                if not (case.answer or case.conflict or case.detail):
                    case = self._judge(copies, flow, case)
                if not case.is_done and _may_all_copies_go(copies, flow):
                    saved_as = copies.prepare_saving(case, flow.resource, copies.row_key(flow))
                    dropped_tables.drop(copies, case, flow.resource, saved_as)

    def _judge(self, copies: Copies, flow: Flow, case: Case) -> Case:
        """Return the case with a question, with the digest of a table that can go, or as it is if that is unknown yet.

        The digest is taken first, and the log is read up to then.  So an edit that comes later has the rows saved.
        """
        (likeness, model), table = self._model_of(flow), copies.catalogue.table(flow.resource)
        if table is None:
            return copies.cases.put(replace(case, answer="follow"))
        if flow.entity not in self._digests:
            self._digests[flow.entity] = copies.alterations.digest_rows(flow.resource), copies.pipeline.clock.time()
        digest, taken_at = self._digests[flow.entity]
        is_two_way, streams = copies.pipeline.routes[flow.name].two_way, copies.worker.context.progress.streams
        if likeness is None or (is_two_way and not streams.has_reached(flow.system, taken_at)):
            copies.is_unfinished = True
            return case
        if not (losses := list(_losses(copies, likeness, table, model))):
            return copies.cases.put(replace(case, detail=digest))
        return copies.cases.ask(
            case,
            f"{flow.table_like} has given the table {likeness.model.name} another primary key, so the hub has to copy "
            f"it to {flow.system} again. {' '.join(losses)} The table waits. To keep it as it is, undo the migration.",
            [Effect(flow.system, flow.resource, "delete", copies.alterations.count_rows(flow.resource))],
            follow=f"Copy it again, and save the present rows of {flow.system} in {case.saved_name(flow.resource)}.",
            reader=likeness.model_flow,
        )


def _may_all_copies_go(copies: Copies, flow: Flow) -> bool:
    """The new entity begins only once all are gone.  So a table that went early would be missing until then."""
    others = (each for each in copies.pipeline.config.flows_about(flow.entity) if each.system != flow.table_like)
    cases = (Cases(copies.pipeline.state, each.system).find("key", flow.entity) for each in others)
    return all(case is not None and (case.answer or case.detail) for case in cases)


def _losses(copies: Copies, likeness: Likeness, table: TableDefinition, model: Catalogue) -> Iterator[str]:
    """Yield a sentence for each thing that a new copy would lack, or should not get."""
    flow, copied = likeness.flow, likeness.names().values()
    if columns := [column.name for column in table.columns if column.name not in copied]:
        yield f"Columns that only {flow.system} has: {listed(columns)}."
    if not (flow.deletes and likeness.model_flow.deletes):
        yield f"With `deletes = false`, {flow.system} may have rows that {flow.table_like} has deleted."
    if count := _forgotten_rows(copies, likeness.model_flow):
        yield f"Forgotten records, which return unless you delete them in {flow.table_like}: {count:,}."
    is_two_way = copies.pipeline.routes[flow.name].two_way
    if count := _undelivered_rows(copies, likeness) if is_two_way else _own_rows(copies, flow):
        yield f"Rows whose changes {flow.table_like} has not got: {count:,}."
    ours, theirs = copies.alterations.count_rows(flow.resource), alterations_of(model).count_rows(likeness.model.name)
    if theirs < ours:
        yield f"{flow.system} has {ours:,} rows, and {flow.table_like} has {theirs:,}."


def _forgotten_rows(copies: Copies, reader: Flow) -> int:
    """Count the erased records that the model may still have.  A new entity does not block their keys."""
    store, prefix, count = copies.pipeline.state, copies.pipeline.routes[reader.name].link_prefix, 0
    has_erasures = store.rows.get(state.ERASED + reader.entity) is not None
    for keys in chunks(record_keys(store, reader.entity), KEYS_AT_ONCE) if has_erasures else ():
        work = Work(store)
        erased = (record for record in work.records(reader.entity, keys) if record.merged.erased)
        count += sum(work.link(record, prefix).exists for record in erased)
    return count


def _undelivered_rows(copies: Copies, likeness: Likeness) -> int:
    flow, store, routes, count = likeness.flow, copies.pipeline.state, copies.pipeline.routes, 0
    for keys in chunks(record_keys(store, flow.entity), KEYS_AT_ONCE):
        work = Work(store)
        for record in work.records(flow.entity, keys):
            merged, own = record.merged, work.link(record, routes[flow.name].link_prefix)
            model = work.link(record, routes[likeness.model_flow.name].link_prefix)
            edited = {name for name, winner in merged.winners.items() if winner.system != flow.table_like} - {EXISTS}
            is_unmerged = own.unmerged not in ("", merged.inputs.get(flow.link)) or bool(merged.conflicts)
            is_delivered = all(model.has(name, merged.values.get(name)) for name in edited)
            count += is_unmerged or merged.exists != model.exists or not is_delivered
    return count


def _own_rows(copies: Copies, flow: Flow) -> int:
    """Count the rows of a one-way copy that never had a record."""
    mapper, count = copies.pipeline.routes[flow.name].mapper, 0
    for events in copies.rows(flow):
        try:
            keys = [mapper.key(event.data) or "" for event in events]
        except Invalid:
            return count + 1
        count += sum(not record.version for record in load_published(copies.pipeline.state, flow.entity, keys))
    return count
