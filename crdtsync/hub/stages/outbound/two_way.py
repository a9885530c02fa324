"""Plans and confirms the writes to a system that the hub also reads.  It gets the fields in which it differs."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence, Set
from operator import attrgetter
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Result, Write
from crdtsync.hub.mapping.pages import Invalid, Item, Plan
from crdtsync.hub.records.generated_keys import guards_creations
from crdtsync.hub.records.joining import OPENINGS, row_key, row_of
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.merged import WHOLE_RECORD, Merged, is_parking_key
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.unmerged import is_merged, with_unmerged_edits
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.loaded_rows import is_lost_row, note_unseen_fields
from crdtsync.hub.rules.extension import Levels, extension_of
from crdtsync.hub.rules.migrations.column_notes import note_delivery
from crdtsync.hub.rules.privacy.dependents import Dependents
from crdtsync.hub.rules.privacy.screen import Level, Outside, Withheld
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits.aliases import note_aliases
from crdtsync.hub.stages.edits.slow_reads import SlowReads
from crdtsync.hub.stages.merge import oversold
from crdtsync.hub.stages.outbound import ignored_values
from crdtsync.hub.stages.outbound.failures import Failures
from crdtsync.hub.stages.outbound.items import item_for_intent
from crdtsync.hub.stages.outbound.missing_rows import MissingRows, has_found_no_row
from crdtsync.hub.stages.outbound.outdated_edits import OutdatedEdits
from crdtsync.hub.stages.outbound.page_creations import PageCreations
from crdtsync.hub.stages.outbound.settled import SettledWrites, own_intent
from crdtsync.hub.stages.outbound.skipped_checks import watch_totals
from crdtsync.hub.stages.outbound.stamps import expect_stamps, reentered_values, take_stamps, take_unanswered_stamps
from crdtsync.hub.stages.outbound.stored_forms import StoredForms
from crdtsync.hub.stages.outbound.subsets import Subset
from crdtsync.hub.stages.outbound.taken_keys import TakenKeys, has_found_row
from crdtsync.hub.stages.outbound.updates import Updates
from crdtsync.hub.store.links import histories, observation, own_writes
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, NEVER, REMOVED, TICK, UNKNOWN, Edit, Snapshot
from crdtsync.hub.store.links.intent import Creations, Intent
from crdtsync.hub.store.links.link import TRY_AGAIN, Link
from crdtsync.hub.store.links.moves import without_row
from crdtsync.hub.store.logs import verifications


class TwoWay:
    def __init__(
        self,
        pipeline: Pipeline,
        route: Route,
        slow_reads: SlowReads | None = None,
        missing: MissingRows | None = None,
        has_read_until: Callable[[float], bool] = lambda moment: True,
        subset: Subset | None = None,
        taken_keys: TakenKeys | None = None,
    ) -> None:
        """`slow_reads` are those of the system, if it is being read.

        `missing`, `has_read_until` and `taken_keys` are for an exact log.  `subset` decides when rows may leave.
        """
        self._has_read_until, self.taken_keys = has_read_until, taken_keys
        self._pipeline, self._route, self._flow, self._mapper = pipeline, route, route.flow, route.mapper
        self._ledgers = route.mapper.fields.ledgers
        self._settled, self._slow_reads = SettledWrites(route), slow_reads or SlowReads()
        self._forms, self._missing = StoredForms(pipeline.config, route), missing
        self.updates = Updates(pipeline.state, route, has_read_until)
        self.pages = PageCreations(pipeline, route, self._settled, self._forms)
        self._outdated_edits = OutdatedEdits(pipeline, route)
        self._dependents = Dependents.of(pipeline.state, route)
        self._subset, self._members = subset, Members.of(pipeline.state, route.flow)
        self.moving_along: Set[str] = set()  # the keys whose rows get there in the transaction that is being planned
        self.levels = extension_of(route).level_planner(route)
        self.failures = Failures(pipeline.config, pipeline.state, route)

    # -- plan

    def plan(self, keys: Sequence[str], *, force: bool = False, earlier: Plan | None = None) -> Plan:
        """`force` writes even what was refused before.

        `earlier` is a plan whose reads have now been made.  With it, no more reads are asked for.
        """
        plan, wanted = Plan(), []
        if self._expects_stamps:
            self._take_unanswered_stamps(keys)
        with self._pipeline.work() as work:
            self._outdated_edits.carry_over(work, keys)
            records = work.entity(self._flow.entity)
            keys, plan.placed = Places(work, self._route).writable(keys, self.moving_along)
            records.load(keys)
            keys = self._without_waiting_removals(work, keys)
            for key in keys if self._expects_stamps else ():
                records.record(key)  # which keeps the compiled routine from that key's record
            creations = Creations(work.clock.unique_id(), {EXISTS: True}, {}, {}, -math.inf)
            for key in self._settled.plan(records, keys, creations, plan.items):
                record = records.record(key)
                link = work.link(record, self._route.link_prefix)
                levels = self.levels.plan(work, record, link)
                if held_rows.is_undecided(record.merged, self._flow.link, link):
                    continue
                if (seen := self._seen(record, link)) is None:
                    continue
                if intent := self._consider(plan, record, seen, link, levels, force, earlier):
                    wanted.append((record, seen, link, intent))
                    continue
                held_rows.end_finding(record, self._route, link)
                if link.refused and self._is_refusal_moot(seen, link):
                    self._forget_refusal(work, record, link)
            for record, seen, link, intent in () if plan.refs or plan.catch_up else wanted:
                if item := self._item(record, seen, link, intent):
                    plan.items.append(item)
            created = [item.write for item in plan.items if item.intent is creations or _creates(item)]
            self._prepare_creations(work, created)
            if len(created) < len(plan.items):
                plan.items = self._prepare_updates(work, plan.items)
            self._pipeline.in_flight.items[self._route.link_prefix] = plan.items
            self._pipeline.in_flight.creations[self._flow.entity][self._route.link_prefix] = creations
        return plan

    def plan_interim(self, writes: Mapping[str, Snapshot]) -> list[Item]:
        """Plan values, by key, that rows get only until their parents have moved.  A deletion is no record's end."""
        items = []
        with self._pipeline.work() as work:
            for record in work.records(self._flow.entity, list(writes)):
                link, values = work.link(record, self._route.link_prefix), writes[record.key]
                times = {name: REMOVED if name == EXISTS else record.merged.time_of(name) for name in values}
                known = {name: had for name in values.keys() - {EXISTS} if (had := link.present(name)) is not UNKNOWN}
                intent = Intent(work.clock.unique_id(), values, times, known, link.version)
                if item := self._item(record, record.merged, link, intent):
                    items.append(item)
            items = self._pipeline.in_flight.items[self._route.link_prefix] = self._prepare_updates(work, items)
        return items

    def forget_rows(self, work: Work, keys: list[str]) -> None:
        """Note that the rows of these deleted records no longer belong to them."""
        prefix = self._route.link_prefix
        for record in work.records(self._flow.entity, keys):
            record.links[prefix] = without_row(work.link(record, prefix))
            self._store_link(record, [])

    def pass_row(self, work: Work, former: list[str], key: str, row: dict[str, Any]) -> None:
        """Note that the row of some deleted records belongs to a record that had none.  Its values are no edits."""
        self.forget_rows(work, former)
        link = work.link(recipient := work.record(self._flow.entity, key), self._route.link_prefix)
        observation.rewind(link, self._route.rules, self._snapshot(key, Event("", row), {}) or {EXISTS: True})
        self._forget_refusal(work, recipient, link)

    def _without_waiting_removals(self, work: Work, keys: Sequence[str]) -> Sequence[str]:
        """Also expand the records outside the subset, since the compiled routine knows of none."""
        if self._members is None:
            return keys
        leaving, waiting, are_merged = [], set(), True
        for record in work.records(self._flow.entity, self._members.outside(self._flow.entity, keys)):
            link = work.link(record, self._route.link_prefix)
            if record.merged.open_conflict(WHOLE_RECORD):  # the system's row may be another one with the same key
                waiting.add(record.key)
            elif record.merged.exists and link.exists and link.refused.get(EXISTS) is not False:
                leaving.append(record.key)
                are_merged &= is_merged(record.merged, self._flow.link, link)
        if leaving and self._subset is not None:
            waiting |= self._subset.postpone_removals(self._flow, leaving, are_merged=are_merged)
        return [key for key in keys if key not in waiting]

    @property
    def _expects_stamps(self) -> bool:
        """Return whether each write leaves a note for `stamps.py`.

        Without an exact log, the write is repeated instead.
        """
        return bool(self._mapper.stamped_fields) and not (self._route.rules.history or self._flow.dry_run)

    def _take_unanswered_stamps(self, keys: Sequence[str]) -> None:
        """Merge what triggers have set in writes without an answer.  The plan would otherwise overwrite it.

        The plan has waited for the log, unless the write is known not to have been applied.
        """
        with self._pipeline.work() as work:
            records = work.entity(self._flow.entity)
            records.load(keys)
            for record in (records.record(key) for key in keys if records.link_rows(key)):
                link = work.link(record, self._route.link_prefix)
                if (write := link.stamped_write) is not None:
                    own_writes.expect_stamps(link, None)
                    is_read = self._has_read_until(write.planned_at)
                    self._store_link(record, take_unanswered_stamps(link, write) if is_read else [])

    def _seen(self, record: Record, link: Link) -> Merged | None:
        """Return what the flow may see of a record, or None while its person is unread: the row may be from there."""
        if self._dependents is None:
            return record.merged
        verdict = self._dependents.planned_verdict(record.key, record.merged)
        if verdict.level == Level.UNREAD and link.intent is None:
            return None
        return self._dependents.screen.view_in(self._route, record.key, record.merged, link, verdict)

    def _is_refusal_moot(self, merged: Merged, link: Link) -> bool:
        """Return whether the system has what it has refused after all, or the record no longer needs it."""
        if not merged.exists:
            return not link.exists
        if link.refused.get(EXISTS) is False:  # it has come back since its deletion was refused
            return True
        wanted = self._mapper.select(merged.values)
        return link.exists and all(link.has(name, wanted[name]) for name in link.refused.keys() & wanted.keys())

    def _forget_refusal(self, work: Work, record: Record, link: Link) -> None:
        """No later write would remove its dead letter."""
        oversold.lapse(work, record, link.refused)
        own_writes.note_refusals(link, {})
        self._store_link(record, [])
        self.failures.remove(work, record.key)

    def _prepare_updates(self, work: Work, items: list[Item]) -> list[Item]:
        """Address and guard the items that are no creations.  Returns all items that need not wait for the log."""
        self._spell(work, items)
        items = self.updates.guard(items)
        if self._missing is not None:
            self._missing.guard(items)
        return items

    def _spell(self, work: Work, items: list[Item]) -> None:
        """Address rows as the system spells their keys."""
        spellings = Spellings(work, self._route)
        for item in items if spellings.any else ():
            if not (item.error or _creates(item)):
                item.write.key_data = self._mapper.key_data(spellings.of(item.write.key))

    def _prepare_creations(self, work: Work, writes: list[Write]) -> None:
        if not writes:
            return
        route, spellings, keys = self._route, Spellings(work, self._route), [write.key for write in writes]
        wants_events = not route.exact or spellings.any or self._forms.may_differ(keys)
        if wants_events and not self._flow.dry_run:
            spellings.creating(keys)
        # The system may have a row with the key whose event is still on its way, or in a log that is about to be lost.
        is_guarded = route.exact and (not self._flow.is_keyless or guards_creations(work.state, route.reading.flow))
        for write in writes:
            write.only_new, write.is_new, write.wants_event = is_guarded, True, wants_events
        if self.taken_keys is not None and self.taken_keys.any:
            for write in writes:
                write.only_new &= not self.taken_keys.may_overwrite(work, write.key)

    def _consider(
        self, plan: Plan, record: Record, seen: Merged, link: Link, levels: Levels, force: bool, earlier: Plan | None
    ) -> Intent | None:
        """The write that a record needs, if any.  Reads that have to come first are added to `plan`."""
        self._note_failed_attempt(record, link)  # if the hub was stopped during it
        if link.intent is not None:
            return link.intent
        if earlier is None and link.history and link.history.ambiguous and link.ref:
            plan.refs.append(link.ref)
            plan.doubts[record.key] = link.history.alternatives()
            return None
        for name in link.written if force else ():
            if ignored_values.has_false_form(self._route, link, name):
                ignored_values.note_ignored(link, name)
        wanted = self._with_own_edits(record, seen, link)
        intent = None if wanted is None else self._intent(wanted, link, levels, force)
        if intent is None:
            return None
        if intent.deletes and is_lost_row(self._pipeline.state, self._route, record.merged, link):
            now = self._pipeline.clock.time()
            edited = own_writes.note_answer(link, self._route.rules, intent, None, None, now, applied=True)
            self._store_link(record, edited)
            return None
        if earlier is None:
            plan.catch_up |= self._stock_is_unexplained(link, intent, levels)
        elif not force and self._newly_in_doubt(link, intent, earlier.doubts.get(record.key, {})):
            return None  # its link has changed since this batch was read, so a later batch has it again
        return intent

    def _with_own_edits(self, record: Record, seen: Merged, link: Link) -> Merged | None:
        """Return what can be written without undoing an edit that another node has yet to merge, if anything."""
        if is_merged(record.merged, self._flow.link, link):
            return seen
        has_deleted = EXISTS in link.edits and not link.edits[EXISTS].value
        if self._members and not has_deleted and (isinstance(seen, Withheld) or (link.is_removed and not link.exists)):
            return seen  # its link keeps the edits, and it has to leave or return together with its relatives
        layout = self._pipeline.layouts[self._flow.entity]
        if self._route.link_prefix not in layout.branches or isinstance(seen, Withheld) or self._ledgers:
            return None
        if layout.counters and row_of(self._pipeline.state, record, row_key(OPENINGS, self._route, record)):
            return None
        return with_unmerged_edits(seen, self._flow.link, link, layout.counters)

    def _intent(self, merged: Merged, link: Link, levels: Levels, force: bool) -> Intent | None:
        if not merged.version and not _was_deleted_unpublished(merged):
            return None
        values = self._differences(merged, link, levels)
        if link.refused and not force and (EXISTS not in values or values == link.refused):
            values = {name: value for name, value in values.items() if link.refused.get(name, UNKNOWN) != value}
        if not values:
            return None
        if self._expects_stamps:
            reentered = reentered_values(merged, link, self._route.rules, values, self._mapper.stamped_fields)
            values = self._mapper.select(reentered) | values
        times = {name: merged.time_of(name) for name in values}
        known = {name: had for name in values if name != EXISTS and (had := link.present(name)) is not UNKNOWN}
        return Intent(self._pipeline.clock.unique_id(), values, times, known, link.version)

    def _differences(self, merged: Merged, link: Link, levels: Levels) -> Snapshot:
        """Return what the system lacks of a record, as far as the flow may write it."""
        flow, is_withheld = self._flow, isinstance(merged, Withheld)
        is_alive = merged.exists or isinstance(merged, Outside)
        if is_alive and link.exists and link.is_absent and self._has_open_question():
            return {}  # an update would bring the row back, and a removal would hide that somebody has deleted it
        if not merged.exists:
            may_delete = (flow.deletes and not merged.open_conflict(EXISTS)) or merged.erased or is_withheld
            return {EXISTS: False} if link.exists and may_delete else {}
        values = self._mapper.select(merged.values)
        if not link.exists:
            is_due = link.may_get_row(flow, merged.deleted_at) and not merged.open_conflict(EXISTS)
            first_levels = {name: level for name, level in levels.items() if level is not None}
            return {**first_levels, **values, EXISTS: True} if is_due else {}
        if merged.former and link.created_at <= merged.deleted_at:  # the system has never got the deletion
            values |= self._mapper.select(dict.fromkeys(merged.dropped_fields))
        lacking = {name: value for name, value in values.items() if name not in levels and not link.has(name, value)}
        lacking |= {name: level for name, level in levels.items() if level is not None}
        return {name: value for name, value in lacking.items() if not merged.held_in(flow.link, name)}

    def _has_open_question(self) -> bool:
        """Return whether a person has yet to decide about the rows that the system lacks."""
        reader = self._pipeline.routes[self._route.reading.flow.name]
        report = verifications.load_report(self._pipeline.state, reader.flow.name, reader.fingerprint)
        return report is not None and report.question is not None

    def _newly_in_doubt(self, link: Link, intent: Intent, doubts: Snapshot) -> bool:
        """Return whether a snapshot since the earlier plan disputes a field, which must be read before a write.

        Stock is left out: a product that sells all the time would never be written.
        """
        alternatives = link.history.alternatives() if link.history else {}
        return any(
            name in intent.values and name not in self._ledgers and values != doubts.get(name)
            for name, values in alternatives.items()
        )

    def _stock_is_unexplained(self, link: Link, intent: Intent, levels: Levels) -> bool:
        """Return whether a stock level without an account is not what the hub gave the system, as after a sale."""
        given = {name: written.stored for name, written in link.written.items()}
        return any(
            given.get(name) != intent.known[name] for name in (self._ledgers & intent.known.keys()) - levels.keys()
        )

    def _item(self, record: Record, seen: Merged, link: Link, intent: Intent) -> Item | None:
        """Also notes the write in the link."""
        if intent.creates and self._members and link.is_removed and link.known.get(EXISTS):
            observation.take_removal(link, link.version)  # a gap has swallowed its echo
        ref = None if intent.creates and not link.exists else link.ref
        item = item_for_intent(self._mapper, record.key, seen, intent, ref)
        if item and link.found is not None:
            item.write.correlation = held_rows.CORRELATION
        is_sent = item and link.intent is None and not self._flow.dry_run
        if is_sent and own_writes.note_sending(link, self._route.rules, intent):
            record.dirty[self._route.link_prefix] = self._route.rules
        if item and self._expects_stamps and not (item.error or intent.deletes):
            planned, now = self._planned_row(record, link, item), self._pipeline.clock.time()
            expect_stamps(link, self._route.rules, intent, planned, self._mapper.stamped_fields, now)
            self._store_link(record, [])
        return item

    def _planned_row(self, record: Record, link: Link, item: Item) -> Snapshot:
        """The row as a write should leave it."""
        return self._snapshot(record.key, Event("", item.write.data), link.known | item.values) or {}

    def sending(self, items: list[Item]) -> None:
        """Store what has to survive a crash during the write.

        A removal from a subset would otherwise pass for the application's deletion if the log is lost too.
        """
        if self._route.rules.history or (self._members and any(item.is_removal for item in items)):
            self._pipeline.state.node.sync()  # the intents

    # -- confirm

    def unanswered(self, items: list[Item]) -> None:
        """The system may or may not have applied these."""
        with self._pipeline.work() as work:
            for record in work.records(self._flow.entity, [item.renamed_to or item.write.key for item in items]):
                self._note_failed_attempt(record, work.link(record, self._route.link_prefix))

    def take_back_creations(self, items: list[Item]) -> None:
        """The system has not applied these.  Otherwise a gap in its log would seem to hide the rows' deletion."""
        with self._pipeline.work() as work:
            for record in work.records(self._flow.entity, [item.write.key for item in items if _creates(item)]):
                self._take_back_creation(record, work.link(record, self._route.link_prefix))

    def _take_back_creation(self, record: Record, link: Link) -> None:
        if self._route.exact and link.has_unanswered_creation and not link.known:
            own_writes.take_back_creation(link)
            self._store_link(record, [])

    def _note_failed_attempt(self, record: Record, link: Link) -> None:
        if link.intent is not None and not link.intent.failed:
            self._store_link(record, own_writes.note_failure(link, self._route.rules))

    def confirm(self, items: list[Item], results: list[Result], attempts: Counter[str]) -> None:
        """Store the results of the items.  `retry` is not final.

        A result becomes `rejected` if the system has ignored one of its values for the second time.
        """
        now = self._pipeline.clock.time()
        if self._missing is not None:
            self._missing.note(items, results, now)
        with self._pipeline.work() as work:
            if self.taken_keys is not None:
                self.taken_keys.refuse(work, items, results)
            self._learn_spellings(work, items, results)
            watch_totals(work, self._route, items, results)
            note_unseen_fields(work, self._route, items)
            if self._flow.table_like and any(each.status == "ok" for each in results):
                note_delivery(work.state, self._flow)
            creations = self._pipeline.in_flight.creations[self._flow.entity].pop(self._route.link_prefix, None)
            left = self._settled.confirm(work.entity(self._flow.entity), items, results, creations, now)
            for index in sorted(set(range(len(items))).difference(left)) if self.failures.any else ():
                self.failures.note(work, items[index], results[index], 0)
            for index in left:
                item, result = items[index], results[index]
                results[index] = self._confirm(work, item, result, now, attempts[item.write.key]) or result
            self._pipeline.in_flight.items.pop(self._route.link_prefix, None)

    def _learn_spellings(self, work: Work, items: list[Item], results: list[Result]) -> None:
        spellings = Spellings(work, self._route)
        has_spellings, is_noted = spellings.any, spellings.matter
        if not (is_noted or any(map(attrgetter("event"), results))):
            return
        answered = [
            (item, result.event)  # a creation that was refused in part, or repeated, has a row as well
            for item, result in zip(items, results, strict=True)
            if (is_noted or result.event is not None) and _creates(item) and result.status != "retry"
        ]
        if answered:
            spellings.created([item.write.key for item, _ in answered])
        for item, event in answered:
            if event is not None:
                self._forms.note_response()
                if has_spellings or not self._settled.kept_its_key(item, event):
                    spellings.learn_from(item.write.key, event)

    def _confirm(self, work: Work, item: Item, result: Result, now: float, attempts: int) -> Result | None:
        """Returns the result that counts in place of this one, if any."""
        if has_found_no_row(item, result):  # nothing was written, and what was refused before is still refused
            return None
        route, event, planned_intent = self._route, result.event, own_intent(item)
        record = work.record(self._flow.entity, item.renamed_to or item.write.key)
        if is_parking_key(record.key) and record.merged.moved is None:  # it was deleted, and has no key any more
            return None
        link = work.link(record, route.link_prefix)
        if result.status == "retry":
            self._store_link(record, own_writes.note_failure(link, route.rules))
            return None
        if self._may_have_met_another_row(work, item, result, record, link):
            self._pipeline.in_flight.awaited_log[route.link_prefix] = now  # its echo shows which row has got it
            return None
        after = self._snapshot(record.key, event, link.known | item.values)
        if result.left_alone:
            planned_intent, after = self.updates.applied_part(item, planned_intent, result, after, now)
            result = Result(event=event)
        refused = link.refused.copy()
        own_writes.note_refusals(link, self._refused(record, link, planned_intent, result, after or {}))
        when = now if event is None or event.time is None else min(event.time, now)
        version = None if event is None else event.time if event.version is None else event.version
        intent, applied = link.intent or planned_intent, result.status == "ok"
        if applied and after and after[EXISTS] and route.rules.history:
            after = _emptied(link, intent) | after
        if applied and after and self._has_own_form(intent, after):
            self._forms.note_own_form()
        if applied and version is None and route.rules.history:
            self._slow_reads.note_write(route.link_prefix + record.key, intent)
        if applied and after and intent.values and (stamped := self._mapper.stamped_fields):
            planned = self._planned_row(record, link, item)
            self._store_link(record, take_stamps(link, route.rules, intent, planned, after, stamped))
        ignored = ignored_values.ignored_in(route, intent, after) if applied and after else {}
        ignored_again = ignored_values.sent_before(link, intent, ignored)
        if result.status == "rejected" and after and after[EXISTS] and intent.creates and route.rules.history:
            histories.assume_substitutes(link, route.rules, intent, after)
        foreign, ref = self.updates.fields_in(intent, result.edited), None if event is None else event.ref
        edited = own_writes.note_answer(
            link,
            route.rules,
            intent,
            after,
            version,
            when,
            applied=applied,
            overtaken=result.overtaken,
            foreign=foreign,
            ref=ref,
        )
        self._store_link(record, edited)
        if has_found_row(item, result):  # after a gap, that row would otherwise pass for the hub's own
            self._take_back_creation(record, link)
        if applied and after and intent.creates and route.rules.history:
            self._take_generated(record, link, after)
        for name in ignored:
            ignored_values.note_ignored(link, name)
        refusal = self._refuse_ignored(work, item, link, ignored_again) if ignored_again else None
        self._report(work, record, item, result, attempts, refused)
        self.levels.confirm(work, record, link, intent, result, after)
        if event is not None and event.ref is not None:
            note_aliases(work, route, item.write.key, event)
        if record.merged.erased:
            record.links[route.link_prefix] = link.erased()
        return refusal

    def _may_have_met_another_row(self, work: Work, item: Item, result: Result, record: Record, link: Link) -> bool:
        """Return whether the log has shown the row leaving its key while an update was on the way there."""
        intent = own_intent(item)
        if not (self._route.exact and result.is_written) or EXISTS in intent.values or link.version == intent.since:
            return False
        return Places(work, self._route).system_key(record.key) != item.write.key

    def _has_own_form(self, intent: Intent, after: Snapshot) -> bool:
        """Return whether the system has stored a value in another form.  A counter differs after any unread edit."""
        differing = (name for name, value in intent.values.items() if after.get(name, value) != value)
        return any(not intent.adds_to(self._route.rules, name) for name in differing)

    def _report(self, work: Work, record: Record, item: Item, result: Result, attempts: int, before: Snapshot) -> None:
        """Keep the dead letter and the conflicts about totals in step.  `before` is what was refused until now."""
        link, intent = work.link(record, self._route.link_prefix), own_intent(item)
        refused = link.refused
        totals = {name for name in refused if self._route.rules.policies.get(name) == "sum"}
        oversold.lapse(work, record, before.keys() - refused.keys())
        is_refused_increment = result.status == "rejected" and item.write.increments and not result.curable
        names = sorted(totals & intent.values.keys()) if is_refused_increment else []
        if names and result.is_out_of_bounds:
            for name in names:
                oversold.report(work, record, self._flow, name, refused[name], self.failures.scrub(result.reason, item))
        elif result.status != "ok" or all(oversold.is_open(work, record, name) for name in refused):
            self.failures.note(work, item, result, attempts)
        # An edit that was read meanwhile may have caused the refusal.
        if edited := [name for name in names if name in link.edits and link.edits[name].time > intent.times[name]]:
            own_writes.note_refusals(link, refused | dict.fromkeys(edited, TRY_AGAIN))

    def _take_generated(self, record: Record, link: Link, created: Snapshot) -> None:
        """What a system fills in at a creation is no edit, except in a field that only it fills, such as a number."""
        rules, merged = self._route.rules, record.merged
        for name in self._flow.read_only:
            is_new = created.get(name) and not merged.values.get(name) and name not in link.edits
            if is_new and rules.policies.get(name, "lww") == "lww":
                seen = max(INITIAL, merged.time_of(name))
                edit = Edit(seen + TICK, created[name], None, seen)
                self._store_link(record, histories.assume_edit(link, rules, name, edit))

    def _refuse_ignored(self, work: Work, item: Item, link: Link, values: Snapshot) -> Result:
        own_writes.note_refusals(link, link.refused | values)
        refusal = Result("rejected", ignored_values.explanation(self._route, values))
        self.failures.note_ignored(work, item, refusal, sorted(values))
        return refusal

    def _refused(self, record: Record, link: Link, intent: Intent, result: Result, after: Snapshot) -> Snapshot:
        """The values that are not sent again.  They must not hold up the record's other fields, such as stock.

        A value that the system shows `after` the write is not among them: it has taken that part.
        """
        wanted = record.merged.values
        sent = {name: value for name, value in intent.values.items() if after.get(name, UNKNOWN) != value}
        refused = {
            name: value
            for name, value in link.refused.items()
            if name not in intent.values and wanted.get(name) == value and after.get(name, UNKNOWN) != value
        }
        if result.status != "rejected":
            return refused
        suspects = {name: value for name, value in sent.items() if name not in self._ledgers}
        if self._route.exact and (counters := [name for name in sent if intent.adds_to(self._route.rules, name)]):
            suspects = oversold.suspects({name: sent[name] for name in counters}, result.reason)
        elif self._route.exact:  # a counter that was refused together with these fields gets an attempt by itself
            refused = {name: value for name, value in refused.items() if self._route.rules.policies.get(name) != "sum"}
        return sent if EXISTS in sent else refused | (suspects or sent)

    def _snapshot(self, key: str, event: Event | None, held: Snapshot) -> Snapshot | None:
        if event is None:
            return None
        if event.deleted:
            return {EXISTS: False}
        try:
            values = self._route.reading.read(event.data)
        except Invalid:
            return None  # its webhook or the next poll is quarantined, with the reason
        return None if values is None else {**self._mapper.fields.seal(key, values, held), EXISTS: True}

    def _store_link(self, record: Record, edited: list[str]) -> None:
        record.dirty[self._route.link_prefix] = self._route.rules
        if edited:
            record.touch(edited)


def _creates(item: Item) -> bool:
    return item.intent is not None and item.intent.values.get(EXISTS) is True


def _emptied(link: Link, intent: Intent) -> Snapshot:
    """The empty values that a write has put in place of others.  The system may leave such fields out from then on."""
    sent = intent.sent(intent.values)
    return {name: value for name, value in sent.items() if name != EXISTS and not value and link.known.get(name)}


def _was_deleted_unpublished(merged: Merged) -> bool:
    """Created and deleted in one page.  A system has its row all the same if the hub was restored since writing it."""
    return merged.deleted_at > NEVER and merged.moved is None
