"""Compares what a system has with the store, or with another system, and queues repairs.

A repair never writes to a system or a record directly.  What a readable system has goes into its inbox, where the
hub merges it like any event, and outbound flows are asked to deliver the records again.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

from msgspec.structs import replace

from crdtsync.errors import CrdtsyncError
from crdtsync.hub.config.added import with_additions
from crdtsync.hub.config.derived import verified_as
from crdtsync.hub.config.reach import elsewhere, reaches
from crdtsync.hub.config.routes import compile_routes
from crdtsync.hub.connector import Connector, Event, Unavailable
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.gate_policy import Harm, judge
from crdtsync.hub.mapping.pages import Invalid, chunks
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.operations.actions import deliver_again
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE, Comparison, Mismatch, Standing, Vanished
from crdtsync.hub.operations.description import check_key, describe
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.listing import Listed, Listing
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.operations.sides import Difference, Side, sides_of
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.display import shown
from crdtsync.hub.recovery import reports
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.rules.identity.checks import require_known
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.rules.privacy.screen import Withheld
from crdtsync.hub.spec import Entity, Flow, HubConfig
from crdtsync.hub.stages.gate import cascades
from crdtsync.hub.stages.partitions.layout import part_in
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.logs import queues, verifications
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

MAX_DELETES = 100
CONFLICTS = "See `crdtsync hub conflicts list`."
DECIDE = f"The hub asks what to do in a conflict. {CONFLICTS}"
AT_INVITED_SITE = "To have that invited site compare its rows and count the differences: crdtsync hub verify {flow}"
TOLERATED: dict[Standing, str] = {
    "foreign": "Rows that are not the hub's are listed, but are no drift.",
    "unknown": "Rows that are not the hub's are listed, but are no drift.",
    "expired": "Records that the system drops by design are listed as missing, but are no drift.",
}


class Outcome:
    """Counts the records of one comparison, and keeps the differences of the first `limit`."""

    def __init__(self, flow: str, entity: str, against: str, limit: int) -> None:
        self._limit = limit or math.inf
        self.row: Row = {
            "flow": flow, "entity": entity, "against": against, "read": 0, "different": 0,
            "missing": 0, "extra": 0, "differing": 0, "invalid": 0, "queued": 0, "differences": [], "truncated": False,
            "notes": [], "skipped": "", "error": "", "tolerated": 0,
        }  # fmt: skip

    def add(self, key: str, differences: list[Difference]) -> None:
        self.row["different"] += 1
        self.row[differences[0].kind] += 1
        self.row["truncated"] = self.row["different"] > self._limit
        for kind, field, found, expected, personal, *_ in () if self.row["truncated"] else differences:
            values = {"found": shown(found, personal=personal), "expected": shown(expected, personal=personal)}
            self.row["differences"].append({"key": key, "kind": kind, "field": field, **values})

    def tolerate(self, standings: list[Standing]) -> None:
        """Count those of some differences that are no drift.  No repair is queued for them."""
        for standing in standings:
            if standing in TOLERATED:
                self.row["tolerated"] += 1
                self.note(TOLERATED[standing])

    def note(self, text: str) -> None:
        if text not in self.row["notes"]:
            self.row["notes"].append(text)


class Reconciler:
    """Each comparison returns a row with the numbers of records that were read, different and queued for repair.

    `tolerated` counts the different ones that are not queued and are no drift, such as a target's own rows.
    """

    def __init__(
        self, store: State, config: HubConfig, *, entity: str = "", limit: int = 20,
        progress: Callable[[str, int, int | None], None] = lambda flow, done, total: None,
    ) -> None:  # fmt: skip
        config = part_in(with_additions(config, store), store.name)
        self._store, self._config, self._limit, self._progress = store, config, limit, progress
        self._cipher, self._published = Cipher.of(config), describe(store)
        check_key(store, self._cipher)
        routes = self._routes = list(compile_routes(config, self._cipher, store).values())
        if entity:
            self._published.entity(entity)
        self._sides = [side for side in sides_of(routes) if entity in ("", side.flow.entity)]
        self._derived = [each for each in self._published.entities.values() if each.sql and entity in ("", each.name)]

    def _named(self, name: str) -> list[Side]:
        found = [side for side in self._sides if name in ("", side.flow.system, *side.names)]
        if not found:
            names = ", ".join(dict.fromkeys(side.flow.system for side in self._sides)) or "none"
            raise NotFound(f"{self._config.path} has no flow to compare for {name!r}.", hint=f"Its systems: {names}.")
        running = {flow.name: flow.fingerprint for flow in self._published.flows}
        for route in (route for side in found for route in side.routes):
            if running.get(route.flow.name) != route.fingerprint:
                raise Rejected(
                    f"The flow {route.flow.name} of {self._config.path} is not the one that the hub runs.",
                    hint="Give the hub's own file, or restart the hub with this one.",
                )
        for side in found:
            if report := verifications.load_report(self._store, side.flow.name, side.route.fingerprint):
                side.adapted.update(report.adapted)
        return found

    def _reaches(self, side: Side, outcome: Outcome) -> bool:
        system = side.flow.system
        if not reaches(self._config, system, self._store):
            is_invited = any(site.system == system for site in sites.load_all(self._store).values())
            advice = AT_INVITED_SITE.format(flow=side.flow.name) if is_invited else "Compare it with the store there."
            outcome.row["skipped"] = f"{elsewhere(self._config, system)} {advice}"
        return not outcome.row["skipped"]

    @contextmanager
    def _connected(self, side: Side, outcome: Outcome) -> Iterator[Connector]:
        """A failure of the system ends the block, and goes into the outcome."""
        try:
            with closing(connect(self._config, side.flow.system, self._store)) as connector:
                require_known(self._store, connector)
                yield connector
        except NotImplementedError as error:
            outcome.row["skipped"] = str(error) or f"{side.flow.system} cannot list its records for this flow."
        except (CrdtsyncError, BrokenPipeError):
            raise
        except Exception as error:
            reason = str(error) if isinstance(error, Unavailable) else f"{type(error).__name__}: {error}"
            outcome.row["error"] = self._config.redact(f"The comparison is incomplete: {reason}")[:2000]

    def _add_keyless(self, outcome: Outcome, page: Listed) -> None:
        for reason in page.keyless:
            outcome.add("", [Difference("invalid", found=self._config.redact(reason))])

    # -- against the store

    def with_store(self, name: str = "", fix: bool = False, max_deletes: int = MAX_DELETES) -> list[Row]:
        """Compare a flow or a system with the store, a derived entity with its query, or all of them.

        Missed deletions have to pass the gate's policy.  With any other `max_deletes` than the default, a person allows
        that many, unless they cascade or wait in a conflict.
        """
        derived = [entity for entity in self._derived if name in ("", entity.name)]
        has_sides = any(name in ("", side.flow.system, *side.names) for side in self._sides)
        sides = self._named(name) if has_sides or not derived else []
        results = [self._with_query(entity, fix) for entity in derived]
        for side in sides:
            outcome = Outcome(side.flow.name, side.flow.entity, "the store", self._limit)
            if self._reaches(side, outcome):
                with self._connected(side, outcome) as connector:
                    self._compare(connector, side, outcome, fix, max_deletes)
            results.append(outcome.row)
        if fix:
            self._store.node.sync()
        return results

    def _with_query(self, entity: Entity, fix: bool) -> Row:
        from crdtsync.hub.operations.recomputation import Recomputation  # which loads the query's modules

        outcome, repairable = Outcome(entity.name, entity.name, "its query", self._limit), 0
        with closing(Recomputation(self._store, self._config, entity.name)) as recomputation:
            for found in recomputation.differences():
                for key, differences in found.items():
                    outcome.add(key, differences)
                    repairable += differences[0].kind != "invalid"
                outcome.row["read"] = recomputation.read
                self._progress(entity.name, recomputation.read, None)
        if fix and repairable:
            self._store.rows.put(state.VERIFY_REQUESTS + verified_as(entity), self._store.clock.unique_id())
            outcome.row["queued"] = repairable
        return outcome.row

    def _compare(self, connector: Connector, side: Side, outcome: Outcome, fix: bool, max_deletes: int) -> None:
        def show_progress(_asked_system: bool) -> None:
            outcome.row["read"] = comparison.read
            self._progress(side.flow.name, comparison.read, comparison.listing.total)

        comparison = Comparison(self._store, side, connector, show_progress, vouched=max_deletes if fix else 0)
        if fix and (refusal := reports.why_not_repaired(self._store, side.flow)):
            outcome.note(f"{refusal} {DECIDE}")
            fix = False
        is_recovering = open_gap(self._store, side.flow.name) is not None
        removed = self._compare_listed(comparison, outcome, fix=fix, takes_unknown=is_recovering)
        vanished = self._compare_absent(comparison, outcome, fix=fix)
        may_delete = fix and (
            not side.flow.inbound or self._may_delete(comparison, outcome, vanished, removed, max_deletes)
        )
        if may_delete:
            self._repair_listed(comparison, outcome, removed)
        if may_delete or len(vanished) <= side.flow.deletes_max:  # verification does not look at more either
            self._look_again(comparison, outcome, vanished, fix=may_delete)
        for key in (key for key in vanished if key not in comparison.confirmed):
            outcome.add(key, [Difference("missing")])
        for key, differences in comparison.incurable.items():
            outcome.add(key, differences)
            outcome.note(differences[0].obstacle)
        for key, differences in comparison.disputed.items():
            outcome.add(key, differences)
            outcome.note(f"Values under an open conflict differ until a person decides. {CONFLICTS}")

    def _compare_listed(
        self, comparison: Comparison, outcome: Outcome, *, fix: bool, takes_unknown: bool
    ) -> list[Mismatch]:
        """Returns the mismatches whose repair deletes rows, which are judged together."""
        side, removed = comparison.side, list[Mismatch]()
        for page, mismatches in comparison.listed():
            self._add_keyless(outcome, page)
            outcome.tolerate([] if side.flow.inbound else ["foreign"] * len(page.keyless))
            different = [each for each in mismatches if each.differences]
            for each in different:
                outcome.add(each.key, each.differences)
            if fix:
                removed += [each for each in different if _is_removal(side, each)]
                self._repair_listed(comparison, outcome, [each for each in different if not _is_removal(side, each)])
            else:
                outcome.tolerate(comparison.standings(different, takes_unknown=takes_unknown))
        if comparison.waiting:
            outcome.note(
                f"Stock levels that wait for their orders or for a person: {len(comparison.waiting):,}. "
                f"`crdtsync hub why {side.flow.entity}:{min(comparison.waiting)}` shows one."
            )
        return removed

    def _compare_absent(self, comparison: Comparison, outcome: Outcome, *, fix: bool) -> dict[str, Vanished]:
        """Returns the records that the system has had.  They are in the outcome only after a second look."""
        vanished: dict[str, Vanished] = {}
        for mismatches in filter(None, comparison.absent()):
            vanished |= {m.key: Vanished(m.link.version, m.link.ref) for m in mismatches if m.link.exists}
            undelivered = [each for each in mismatches if not each.link.exists]
            for each in undelivered:
                outcome.add(each.key, each.differences)
            if fix:
                self._repair(comparison.side, [each.key for each in undelivered], [])
                outcome.row["queued"] += len(undelivered)
            else:
                outcome.tolerate(comparison.standings(undelivered))
        return vanished

    def _look_again(
        self, comparison: Comparison, outcome: Outcome, vanished: dict[str, Vanished], *, fix: bool
    ) -> None:
        """A record that the listing has only skipped is compared like the others."""
        side = comparison.side
        for events in filter(None, comparison.deletions(vanished)):
            present = [(key, event) for key, event in side.keyed(self._store, events) if key in vanished]
            different = [each for each in comparison.compare(present) if each.differences]
            for each in different:
                outcome.add(each.key, each.differences)
            if fix:
                self._repair(side, [], events)
                outcome.row["queued"] += len(events) - len(present) + len(different)

    def _repair_listed(self, comparison: Comparison, outcome: Outcome, mismatches: list[Mismatch]) -> None:
        side, keys, news, left = comparison.side, [], [], []
        claims = Claims(self._store, side.flow).of([each.key for each in mismatches])
        for each in mismatches:
            key, event, differences, merged, link = each
            obstacle = side.obstacle(differences[0].kind, merged)
            if not obstacle and key in claims and claims[key].status != "allowed" and event is not None:
                obstacle = f"Rows that wait for a decision, or are not the hub's, are left alone. {CONFLICTS}"
            if obstacle:
                outcome.note(obstacle)
                left.append(each)
                continue
            keys.append(key)
            if event is not None and side.is_news(key, event, link):
                news.append(event)
        self._repair(side, keys, news)
        outcome.row["queued"] += len(keys)
        outcome.tolerate(comparison.standings(left))

    def _may_delete(
        self,
        comparison: Comparison,
        outcome: Outcome,
        vanished: dict[str, Vanished],
        outside: list[Mismatch],
        max_deletes: int,
    ) -> bool:
        """Return whether the records that a source lacks, or no longer selects, pass the gate's policy."""
        side, store, keys = comparison.side, self._store, [*vanished, *(each.key for each in outside)]
        flow, fingerprint = side.flow, side.route.fingerprint
        if not keys or not flow.reads_deletes:
            return True
        if len(keys) > max_deletes:
            outcome.note(f"No deletion was applied, because {len(keys):,} are more than the limit of {max_deletes:,}.")
            return False
        report = verifications.load_report(store, flow.name, fingerprint)
        if report is not None and (
            report.question or report.has_changed or reports.judges_missing_rows(store, flow.name)
        ):
            reason, advice = "The hub's own verification is judging them.", DECIDE
        else:
            reached = cascades.in_other_systems(self._config, store, self._routes, side.route, keys)
            doubt, cascaded = comparison.doubt_about_absence() if vanished else "", sum(each.rows for each in reached)
            harm = Harm("reconcile", comparison.read + len(vanished), len(keys), cascaded, doubt=doubt)
            vouched = 0 if max_deletes == MAX_DELETES else max_deletes
            reason = judge(flow, dataclasses.replace(harm, vouched=vouched)).reason
            advice = DECIDE if report is not None else _advice_without_verification(flow, harm)
        if reason:
            outcome.note(f"No deletion was applied to {len(keys):,} missing records. {reason} {advice}")
            if report is not None:
                store.rows.put(state.VERIFY_REQUESTS + flow.name, self._store.clock.unique_id())
        return not reason

    def _repair(self, side: Side, keys: list[str], events: list[Event]) -> None:
        """Have the hub read the events, and deliver the records with these keys."""
        if events:
            marks: Row = {"current": True, "id": "", "correlation": "reconcile"}
            events = [dataclasses.replace(e, resource=side.flow.resource or e.resource, **marks) for e in events]
            flows = self._config.flows_of(side.flow.system)
            personal = any(self._config.entities[flow.entity].has_personal_fields for flow in flows)
            # As a baseline, a record that the hub has never seen cannot revive a deleted one, or override real edits.
            queues.put_events(
                self._store, side.flow.system, [queues.pack_event(event) for event in events],
                self._cipher if personal else None, received=self._store.clock.time(),
                flow=side.flow.name, baseline=True,
            )  # fmt: skip
        for some in chunks(keys, KEYS_AT_ONCE) if side.writer else ():
            deliver_again(self._store, side.names[1], some)

    # -- against each other

    def between(self, first: str, second: str) -> list[Row]:
        """Compare two systems or flows in the fields that both have.  `missing` and `extra` describe the first."""
        pairs = [(a, b) for a in self._named(first) for b in self._named(second) if a.flow.entity == b.flow.entity]
        if not (pairs := [(a, b) for a, b in pairs if a is not b]):
            raise Rejected(f"{first} and {second} have no entity in common, or are the same.")
        return [self._compare_pair(a, b) for a, b in pairs]

    def _records(
        self, connector: Connector, side: Side, outcome: Outcome
    ) -> Iterator[tuple[str, dict[str, Any] | None]]:
        """(key, fields), where the fields are None for a record that is invalid or filtered out."""
        listing = Listing(self._store, side, connector, None)
        for page in listing.pages():
            self._add_keyless(outcome, page)
            outcome.row["read"] += len(page.records) + len(page.keyless)
            self._progress(side.flow.name, outcome.row["read"], listing.total)
            for key, event in page.records:
                try:
                    yield key, side.values(event)
                except Invalid as error:
                    outcome.add(key, [Difference("invalid", found=self._config.redact(f"{side.flow.system}: {error}"))])
                    yield key, None

    def _compare_pair(self, first: Side, second: Side) -> Row:
        outcome, theirs = Outcome(first.flow.name, first.flow.entity, second.flow.name, self._limit), {}
        if not (self._reaches(first, outcome) and self._reaches(second, outcome)):
            return outcome.row
        with self._connected(second, outcome) as connector:
            theirs = {key: codec.pack(values) for key, values in self._records(connector, second, outcome)}
        if outcome.row["error"] or outcome.row["skipped"]:
            return outcome.row
        outcome.row["read"], personal = 0, first.route.mapper.fields.personal
        with self._connected(first, outcome) as connector:
            for key, ours in self._records(connector, first, outcome):
                packed = theirs.pop(key, None)
                if ours is not None and packed is None and not self._is_withheld(second, key):
                    outcome.add(key, [Difference("extra")])
                elif ours is not None and packed is not None and (other := codec.unpack(packed)) is not None:
                    names = [name for name in ours if name in other and not same(ours[name], other[name])]
                    names = [
                        n for n in names if not (self._has(first, key, n, ours) and self._has(second, key, n, other))
                    ]
                    if names:
                        outcome.add(key, [Difference("differing", n, ours[n], other[n], n in personal) for n in names])
            for key in (key for key, packed in theirs.items() if codec.unpack(packed) is not None):
                if not self._is_withheld(first, key):
                    outcome.add(key, [Difference("missing")])
        return outcome.row

    def _is_withheld(self, side: Side, key: str) -> bool:
        is_restricted = side.writer is not None and side.writer.flow.restriction is not None
        return is_restricted and isinstance(side.states(self._store, [key])[0][0], Withheld)

    def _has(self, side: Side, key: str, name: str, values: dict[str, Any]) -> bool:
        """Return whether a system's value is the store's, or its own form of that, or may differ."""
        if any(route.flow.tolerates(name) for route in side.routes):
            return True
        ((merged, link),) = side.states(self._store, [key])
        found = side.route.mapper.fields.comparable(key, {name: values[name]}, link.known, merged.values)
        values = merged.values | (side.writer.mapper.select(merged.values) if side.writer else {})
        return name in values and side.has(replace(link, known=found, pending={}), name, values[name])


def _is_removal(side: Side, mismatch: Mismatch) -> bool:
    """Return whether it is a row that a target should not have, or one that has left a source's filter."""
    if not side.flow.inbound:
        return mismatch.differences[0].kind == "extra" and bool(mismatch.merged.version)
    return mismatch.event is not None and side.leaves_out(mismatch.event)


def _advice_without_verification(flow: Flow, harm: Harm) -> str:
    if judge(flow, dataclasses.replace(harm, vouched=harm.rows)).action == "pass":
        return f"If they are really gone, run it again with --max-deletes {max(harm.rows, MAX_DELETES + 1)}."
    return "To decide about them in a conflict, remove `verify = false` from the flow."
