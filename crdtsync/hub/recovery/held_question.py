"""Has the found rows decided once their tables are compared, asks one question about the held ones, and answers it.

Each step takes a few rows from the store and puts them back, so neither their number nor a kill matters.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Container, Iterator

import msgspec

from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.recovery import held_rows, rule
from crdtsync.hub.recovery.earlier_values import EarlierValues
from crdtsync.hub.recovery.held_rows import ANSWERING, FOUND, KIND, QUESTION, ROWS, UNDECIDED
from crdtsync.hub.recovery.lost_time import OUTDATED
from crdtsync.hub.recovery.observer import is_observed
from crdtsync.hub.recovery.open_gaps import COMPARED, OpenGap, compared_gap, is_compared, note_gap, open_gap
from crdtsync.hub.recovery.references import schema_of
from crdtsync.hub.recovery.relatives import Relatives
from crdtsync.hub.recovery.restored_hub import is_before_recovery
from crdtsync.hub.recovery.verdicts import Verdict
from crdtsync.hub.rules.presence import is_away
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.gate.addresses import awaits_preview
from crdtsync.hub.stages.merge.rename_requests import RenameRequests
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import allowances
from crdtsync.hub.store.logs.allowance import Allowance
from crdtsync.hub.store.logs.site_renames import REQUESTS
from crdtsync.hub.store.logs.verifications import load_report

log = logging.getLogger("crdtsync.hub")

RECORDS_AT_ONCE = 250  # under the pipeline's lock
DEPTH_MAX = 20  # of the rows whose previews follow from their parents'
CAUSE = (
    "{reasons} The hub cannot prove which side has these rows right, so each keeps its own, and all other rows are "
    "synced. Held rows: {counts}. To list them and to answer exceptions first, run "
    "`crdtsync hub conflicts list --entity ENTITY`."
)
REASONS_MAX = 3
ANSWERS = {
    rule.HUB: "Keep the rows as the hub remembers them, and write them to the two-way databases.",
    rule.MERGE: (
        "Take each database's differences from those rows as its own edits, and add up those of counters. "
        "Leave out those that a database's restore seems to have made."
    ),
}


class HeldQuestion:
    """Runs on the node that merges."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline, self._store, self._rows = pipeline, pipeline.state, pipeline.state.rows
        self._steps: Iterator[None] | None = None
        self._is_counted = False  # the question has the present numbers
        self._renames, self._are_renames_due = RenameRequests(pipeline.routes), True

    def note_answer(self) -> None:
        """Call it under the lock under which the answer was carried out; see `_rename_around`."""
        self._is_counted, self._are_renames_due = False, True
        if self._entities():
            self._take_renames()

    def note_rename_requests(self) -> None:
        self._are_renames_due = True

    def step(self) -> bool | None:
        """Return True after some work, False if rows wait for a comparison, and None if there is nothing to do."""
        if self._are_renames_due and self._take_renames():
            return True
        if self._steps is None:
            if not (self._entities() or self._rows.get(QUESTION)):
                return False if self._are_renames_due else None
            self._steps = self._round()
        for _ in self._steps:
            return True
        self._steps = None
        is_found = any(held_rows.has_any(self._store, FOUND, entity) for entity in self._entities())
        return False if is_found or self._are_renames_due or not self._is_counted else None

    def _take_renames(self) -> bool:
        """Carry out the changes of key that no held row blocks any more.  Return whether more can follow at once."""
        pipeline = self._pipeline
        if next(iter(self._store.bucket.keys(REQUESTS)), None) is None:
            self._are_renames_due = False
            return False
        with pipeline.work() as work:
            if not pipeline.merging or pipeline.unread_moves.holds_up():
                return False
            self._are_renames_due = self._renames.take(work, pipeline.boundaries.unfinished_elsewhere())
        return self._renames.has_more

    def _rename_around(self, entity: str, keys: list[str]) -> None:
        """Call it before the lock is released, so that a row's deletion and its key's next row arrive together."""
        with self._pipeline.work() as work:
            if not self._pipeline.unread_moves.holds_up():
                self._renames.take_around(work, entity, keys, self._pipeline.boundaries.unfinished_elsewhere())

    def _entities(self) -> list[str]:
        return [entity for entity, _ in self._rows.items(UNDECIDED)]

    def _round(self) -> Iterator[None]:
        yield from self._carry_out_answer()
        config, store = self._pipeline.config, self._store
        comparing = [flow for flow in config.flows if self._is_being_compared(flow)]
        yield from self._decide_all()
        if not self._is_counted and all(is_away(config, store, each.system) for each in comparing):
            yield from self._ask()
        with self._pipeline.lock:
            for entity in self._entities():
                if not (held_rows.has_any(store, FOUND, entity) or held_rows.has_any(store, ROWS, entity)):
                    if is_before_recovery(self._rows, self._rows.get(held_rows.RELEASED + entity, 0)):
                        self._compare_copies_again(entity)
                    self._rows.put(held_rows.RELEASED + entity, store.clock.time())
                    self._rows.delete_all([COMPARED + flow.name for flow in config.flows_about(entity)])
                    self._rows.delete(UNDECIDED + entity)
                    self._are_renames_due = True

    def _compare_copies_again(self, entity: str) -> None:
        """A copy may have values that a restored hub has forgotten, and an answer that keeps a record sends nothing."""
        config = self._pipeline.config
        for flow in (each for each in config.flows_about(entity) if not (each.inbound or config.two_way(each))):
            report = load_report(self._store, flow.name, self._pipeline.routes[flow.name].fingerprint)
            if flow.verify and report is not None and is_before_recovery(self._rows, report.since):
                note_gap(self._store, flow.name, "lost", "Some of its rows were held when it was last compared.")

    def _is_being_compared(self, flow: Flow) -> bool:
        """Return whether a pass may add held rows.  Without a key, even a side that has its base adds them."""
        if self._rows.get(OUTDATED + flow.name) is not None:
            return True
        if not flow.inbound or (gap := open_gap(self._store, flow.name)) is None:
            return False
        route = self._pipeline.routes[flow.name]
        is_unread = gap.lost_at > 0 and not is_compared(self._store, flow.name, route.fingerprint, gap)
        return is_observed(route, gap) or (flow.is_keyless and route.two_way and is_unread)

    def _is_compared(self, entity: str) -> bool:
        flows = self._pipeline.config.flows_about(entity)
        return not any(self._is_being_compared(flow) or awaits_preview(self._store, flow) for flow in flows)

    def _decide_all(self) -> Iterator[None]:
        """A row's previews may depend on those of others, so this goes on until none changes."""
        for _ in range(DEPTH_MAX):
            for entity in self._entities():
                yield from self._decide(entity)
            has_changed = False
            for entity in () if self._is_counted else filter(self._is_compared, self._entities()):
                for changes in chunks(Relatives(self._pipeline, entity).review(), RECORDS_AT_ONCE):
                    has_changed |= any(changes)
                    yield
            if not has_changed:
                return

    def _decide(self, entity: str) -> Iterator[None]:
        prefix = FOUND + held_rows.id_prefix(entity)
        if entity not in self._pipeline.mergers:  # it has left the file
            for kind in (FOUND, ROWS):
                self._rows.delete_all(list(self._store.bucket.keys(kind + held_rows.id_prefix(entity))))
            self._is_counted = False
            return
        if not (held_rows.has_any(self._store, FOUND, entity) and self._is_compared(entity)):
            return
        schema, earlier, has_decided = schema_of(self._pipeline, entity), EarlierValues(self._store, entity), False
        for some in chunks(self._rows.items(prefix), RECORDS_AT_ONCE):
            has_worked = False
            with self._pipeline.work() as work:
                if not (self._pipeline.merging and self._is_compared(entity)):
                    return
                for (id, _), record in zip(some, work.records(entity, [key for _, key in some]), strict=True):
                    if (verdict := Verdict(self._pipeline, work, record)).is_ready:
                        self._is_counted &= not verdict.decide(schema, earlier)
                        work.late[prefix + id], has_worked = None, True
            if has_worked:
                has_decided = True
                yield
        self._are_renames_due |= has_decided

    def _ask(self) -> Iterator[None]:
        """Bring the question up to date.  Further rows give it a new id, so that no answer covers unseen ones."""
        counts, deleted, results, latest = Counter[str](), Counter[str](), Counter[str](), 0.0
        links: set[tuple[str, str]] = set()  # that have findings, each with its entity
        self._is_counted = True
        for some in chunks(held_rows.conflicts(self._store), RECORDS_AT_ONCE):
            for row in some:
                counts[row["entity"]] += 1
                links.update((row["entity"], link) for link in row["findings"])
                latest = max(latest, row["time"])
                for side in row["sides"]:
                    deleted[side["system"]] += side["value"] == "deleted"
                    results[side["system"]] += len(side["results"])
            yield
        with self._pipeline.lock, self._store.bucket.batch():
            id = self._rows.get(QUESTION)
            asked = self._rows.get(state.OPEN_CONFLICTS + id) if id else None
            if id and asked is None:  # it has been answered meanwhile
                return
            is_valid = asked is not None and counts and latest <= asked["time"]
            if id and not is_valid:
                flow_conflicts.lapse(self._store, id, "A new conflict replaces it." if counts else "No row is held.")
                self._rows.delete(QUESTION)
            if counts:
                row = self._question(counts, deleted, results, self._gaps_of(links))
                row |= {name: asked[name] for name in ("id", "time", "deadline")} if asked and is_valid else {}
                self._rows.put(state.OPEN_CONFLICTS + row["id"], row)
                self._rows.put(QUESTION, row["id"])
                if not is_valid:
                    log.warning("%s Decide with: crdtsync hub conflicts show %s", row["cause"], row["id"])

    def _gaps_of(self, links: Container[tuple[str, str]]) -> dict[str, OpenGap]:
        flows = (flow for flow in self._pipeline.config.flows if flow.inbound and (flow.entity, flow.link) in links)
        return {flow.name: gap for flow in flows if (gap := compared_gap(self._store, flow.name))}

    def _question(
        self, counts: Counter[str], deleted: Counter[str], results: Counter[str], gaps: dict[str, OpenGap]
    ) -> held_rows.Row:
        """The system with the first gap is the first side.  If it has only loaded tables, `always` can allow that."""
        flows = [each for each in self._pipeline.config.flows if each.inbound and each.entity in counts]
        flow = next((each for each in flows if each.name in gaps), flows[0])
        answers = {
            name: f"{ANSWERS.get(name, f'Give all databases the rows of {name}.')} Rows that this deletes: {number:,}."
            for name, number in sorted(deleted.items(), key=lambda each: (each[0] != flow.system, each[0] in ANSWERS))
        }
        reasons = " ".join(list(dict.fromkeys(gap.reason for gap in gaps.values()))[:REASONS_MAX])
        held = ", ".join(f"{number:,} of {entity}" for entity, number in sorted(counts.items()))
        cause = CAUSE.format(reasons=reasons, counts=held).lstrip()
        row = flow_conflicts.new_row(self._store, flow, KIND, cause, answers)
        loads = (each.name for each in flows if each.system == flow.system and each.name in gaps)
        offers = {name: offer for name in loads if (offer := gaps[name].offer) and "restored" not in gaps[name].kinds}
        if offers.keys() == gaps.keys():
            row["always"] = " ".join(dict.fromkeys(offer.sentence(flow.system) for offer in offers.values()))
            row["offers"] = msgspec.to_builtins(offers)
        for side in row["sides"]:
            side["more"] = results[side["system"]]  # see `operations/previews.py`
        return row | {"incident": True, "held": dict(counts)}

    def _carry_out_answer(self) -> Iterator[None]:
        if (id := self._rows.get(QUESTION)) is None or self._rows.get(state.OPEN_CONFLICTS + id) is not None:
            return
        choice, asked = flow_conflicts.winner_of(self._store, id), self._rows.get(state.CLOSED_CONFLICTS + id)
        if self._rows.get(ANSWERING) is None:  # afterwards, a released parent would no longer matter to its children
            yield from self._decide_all()
            self._rows.put(ANSWERING, id)
        for name, offer in asked["offers"].items() if choice and asked["is_always"] else ():
            if (route := self._pipeline.routes.get(name)) is not None:
                allowances.allow(self._store, route.flow, route.fingerprint, msgspec.convert(offer, Allowance), asked)
        for entity in self._entities() if choice else ():
            covered = (row["key"] for row in held_rows.conflicts(self._store, entity) if row["time"] <= asked["time"])
            for keys in chunks(covered, RECORDS_AT_ONCE):
                with self._pipeline.lock:
                    if not (self._pipeline.merging and self._is_compared(entity)):
                        break
                    with self._pipeline.work() as work:
                        for record in work.records(entity, keys):
                            Verdict(self._pipeline, work, record).answer(choice, id)
                    self._rename_around(entity, keys)
                yield
        if self._pipeline.merging:
            self._rows.delete_all([QUESTION, ANSWERING])
        self._is_counted = False
