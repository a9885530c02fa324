"""Brings the copy of the hub's state to where a start would bring it, with the hub's own stages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from graphlib import TopologicalSorter
from itertools import chain

from crdtsync.hub.config.derived import fingerprint, sources_of
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.connector_faults import check_page
from crdtsync.hub.kit.gate_policy import Harm, judge
from crdtsync.hub.mapping.pages import Origin, chunks
from crdtsync.hub.operations.comparison import Comparison, Vanished
from crdtsync.hub.operations.reading import is_key, record_keys
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.flow_conflicts import Kind, open_conflicts_of
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.runtime.plan.outcome import Outcome, Question
from crdtsync.hub.safety.withheld import preview
from crdtsync.hub.schema.dry_run.scratch import Previous
from crdtsync.hub.schema.dry_run.systems import ReadOnly
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.derived.derivation import Derivation
from crdtsync.hub.stages.gate import addresses
from crdtsync.hub.stages.inbound.backfills import Backfills
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.inbound.remapping import remap_links
from crdtsync.hub.stages.merge.write_checks import comparable
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import allowances

Progress = Callable[[str, int, int | None], None]  # a flow's name, the rows that were read, and their total if known


class Source:
    """Holds what the flows that read one system share.  Making it takes time for each of them."""

    def __init__(self, pipeline: Pipeline, system: str) -> None:
        verified = {flow.name for flow in pipeline.config.flows_of(system) if flow.verify}
        self.intake = Intake(pipeline, system, verified)
        self.backfills = Backfills(pipeline, self.intake, can_scan=True)


class SourceReading:
    """Predicts the effects of one flow that reads."""

    def __init__(
        self, pipeline: Pipeline, previous: Previous, outcome: Outcome, side: Side, connector: ReadOnly,
        source: Source, progress: Progress,
    ) -> None:  # fmt: skip
        self._pipeline, self._store, self._previous, self._outcome = pipeline, pipeline.state, previous, outcome
        self._side, self._flow, self._connector, self._progress = side, side.flow, connector, progress
        self._intake, self._backfills = source.intake, source.backfills

    def run(self) -> None:
        flow, route = self._flow, self._side.route
        if not self._connector.lists_records(flow):
            self._outcome.note(flow.system, f"{flow.name} cannot list its records, so its events are not in the plan.")
            return
        for _ in chain(self._intake.resumption.prepare(route), remap_links(self._pipeline, route)):
            pass
        before = self._previous.flow(route)
        was_read = (before is not None and before.inbound) or self._intake.resumption.is_resumed(route)
        if addresses.awaits_preview(self._store, flow):
            self._preview()
        if not self._backfills.is_complete(route):
            self._backfill()
        if was_read:
            self._catch_up()

    def _apply(self, events: list[Event]) -> None:
        for event in events:
            event.resource, event.id = self._flow.resource or event.resource, ""
        if events:
            self._intake.apply(events, Origin("scan", self._pipeline.clock.time(), self._flow.name, baseline=True))

    def _comparison(self) -> Comparison:
        def show_progress(_asked_system: bool) -> None:
            self._progress(self._flow.name, comparison.read, comparison.listing.total)

        comparison = Comparison(self._store, self._side, self._connector, show_progress)
        return comparison

    def _backfill(self) -> None:
        self._intake.filling.add(self._flow.name)
        read = 0
        try:
            for page in self._connector.scan(self._flow, None):
                check_page(page, "scan")
                self._apply(page.events)
                self._progress(self._flow.name, read := read + len(page.events), page.total)
        finally:
            self._intake.filling.clear()

    def _preview(self) -> None:
        """Call it for a flow that has another `resource` or `key`."""
        flow, present = self._flow, list(map(addresses.address_of, self._connector.flows))
        former = next((each for each in addresses.former_addresses(self._store, flow) if each not in present), None)
        if former is None:
            return
        harm, _ = preview.compare(self._store, self._side.route, former, self._connector, lambda _: None)
        if (verdict := judge(flow, harm)).action != "pass":
            reason = f"{flow.name} reads another table or key. Records that it would replace or lose: {harm.rows:,}."
            keys = (each.key for _, mismatches in self._comparison().listed() for each in mismatches)
            self._hold(keys, Question("changed", flow.system, flow.name, f"{reason} {verdict.reason}"))

    def _catch_up(self) -> None:
        """What the system has, and the hub has not heard of, is what its log or a verification would bring."""
        side, comparison, outside = self._side, self._comparison(), list[str]()
        for _, mismatches in comparison.listed():
            wanted = (each for each in mismatches if self._flow.backfill or each.link.known)
            news = {
                each.key: each.event for each in wanted if each.event and side.is_news(each.key, each.event, each.link)
            }
            outside += [key for key, event in news.items() if side.leaves_out(event)]
            self._apply(list(news.values()))
        absent = chain.from_iterable(comparison.absent())
        vanished = {each.key: Vanished(each.link.version, each.link.ref) for each in absent if each.link.exists}
        if self._flow.reads_deletes and (vanished or outside):
            self._judge_missing(comparison, list(vanished), outside)
        for events in filter(None, comparison.deletions(vanished)):
            self._apply(events)

    def _judge_missing(self, comparison: Comparison, vanished: list[str], outside: list[str]) -> None:
        """`outside` are the records whose rows the flow no longer selects."""
        flow, route, keys = self._flow, self._side.route, [*vanished, *outside]
        table_rows = comparison.read + len(vanished)
        is_changed = not (self._previous.is_unchanged(route) or self._intake.resumption.is_resumed(route))
        if not is_changed and (waiting := open_conflicts_of(self._store, flow.name, "deletions")):
            self._hold(keys, Question(waiting[0]["kind"], flow.system, flow.name, waiting[0]["cause"]))
            return
        if flow.resource in self._connector.new_tables:
            harm = Harm("repair", table_rows, len(keys), doubt=f"The table {flow.resource} has vanished.")
        elif is_changed:
            harm = Harm("changed file", table_rows, len(keys), doubt="The flow has changed.")
        elif self._connector.inner.can("stream") and open_gap(self._store, flow.name) is None:
            keys = vanished
            harm = Harm("event", table_rows, len(keys), reported=len(keys))
        else:
            harm = Harm("repair", table_rows, len(keys), doubt=comparison.doubt_about_absence() if vanished else "")
        verdict = judge(flow, harm, allowances.allowed(self._store, flow, route.fingerprint))
        if verdict.action != "pass":
            reason = f"Records that {flow.name} no longer finds in {flow.system}: {len(keys):,}. {verdict.reason}"
            kind: Kind = "held" if flow.resource in self._connector.new_tables else "deletions"
            self._hold(keys, Question(kind, flow.system, flow.name, reason))

    def _hold(self, keys: Iterable[str], question: Question) -> None:
        self._outcome.hold(self._flow.entity, keys, self._outcome.ask(question))


def merge_service_edits(pipeline: Pipeline, entity: str) -> None:
    """Merge what was written to the records through the store's API while no hub ran."""
    store = pipeline.state
    for keys in chunks(_all_keys(store, entity), 1000):
        maps, edited = store.maps([f"{entity}:{key}" for key in keys]), []
        for key, merged, stored in zip(keys, load_published(store, entity, keys), maps, strict=True):
            if stored != merged.values and comparable(stored, merged.values) != merged.values:
                edited.append(key)
        with pipeline.work() as work:
            for record in work.records(entity, edited):
                record.touch(())


def _all_keys(store: state.State, entity: str) -> Iterator[str]:
    """Yield the keys of the records, and of the maps that the hub has not merged yet."""
    yield from record_keys(store, entity)
    for keys in chunks(filter(is_key, (name.partition(":")[2] for name in store.bucket.keys(f"{entity}:"))), 1000):
        rows = store.rows.packed(state.merged_prefix(entity), keys)
        yield from (key for key, row in zip(keys, rows, strict=True) if row is None)


def compute_derived(pipeline: Pipeline) -> None:
    """Each entity with `sql`, after those that it reads.  Raises QueryError."""
    derived = {
        name: sources_of(pipeline.config, name) for name, entity in pipeline.config.entities.items() if entity.sql
    }
    for name in filter(derived.__contains__, TopologicalSorter(derived).static_order()):
        with closing(Derivation(pipeline, None, name, lambda: False)) as derivation:
            query = fingerprint(pipeline.config.entities[name])
            derivation.has_new_query = pipeline.state.rows.get(state.DERIVED + name, query) != query
            derivation.load()
            while (step := derivation.view.step()) is not None:
                derivation.write(step)
