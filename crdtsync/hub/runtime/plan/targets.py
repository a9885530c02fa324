"""Finds the writes that each flow would make, once the copy of the hub's state has all that the sources have."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Literal

from crdtsync.hub.commerce import reviews
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Write
from crdtsync.hub.kit.effects import change_example
from crdtsync.hub.kit.gate_policy import CHANGED_QUERY, Cause, Harm, judge
from crdtsync.hub.mapping.pages import Item, chunks
from crdtsync.hub.mapping.sameness import is_stored_form, same
from crdtsync.hub.operations.comparison import KEYS_AT_ONCE, Comparison, Mismatch
from crdtsync.hub.operations.reading import record_keys
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.claims import Claim, Claims, Survey
from crdtsync.hub.records.merged import Published
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.rules.privacy.screen import Withheld
from crdtsync.hub.runtime.plan.outcome import Effects, Outcome, Question
from crdtsync.hub.runtime.plan.sources import Progress
from crdtsync.hub.schema.dry_run.scratch import Previous
from crdtsync.hub.schema.dry_run.systems import ReadOnly
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.gate import cascades
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store.first_copies import COPIED
from crdtsync.hub.store.links.edit import fields_of

# Writes wait or pass together if they have the same cause, or follow from the answer to the same question.
Group = Cause | Question | Literal["existing"]


class Writes:
    """Counts those of one flow."""

    def __init__(
        self, pipeline: Pipeline, previous: Previous, outcome: Outcome, route: Route, connector: ReadOnly
    ) -> None:
        self._pipeline, self._store, self._previous, self._outcome = pipeline, pipeline.state, previous, outcome
        self._route, self._flow, self._connector = route, route.flow, connector
        self._groups: dict[Group, Effects] = {}
        self._deletions: dict[Group, list[str]] = {}  # the keys whose cascades are not counted yet
        self._invalid: Counter[str] = Counter()  # the records that cannot be written, under the first one's reason
        self._may_email = connector.inner.can("emails")
        self._unasked: list[Write] = []  # whose emails are not counted yet

    def _group_of(self, key: str) -> Group:
        return self._outcome.question_about(self._flow.entity, key) or "event"

    def _effects(self, group: Group) -> Effects:
        if group not in self._groups:
            self._groups[group] = Effects(self._flow, group if isinstance(group, Question) else None)
            self._outcome.effects.append(self._groups[group])
        return self._groups[group]

    def _delete(self, group: Group, key: str) -> None:
        self._effects(group).of("delete").add(key)
        self._deletions.setdefault(group, []).append(key)
        if len(self._deletions[group]) >= KEYS_AT_ONCE:
            self._count_cascades(group)

    def _count_cascades(self, group: Group) -> None:
        rows = cascades.rows_to_delete(self._connector, self._route, self._deletions.pop(group))
        with suppress(NotImplementedError):  # the system has no cascades
            for effect in cascades.effects_of(self._flow.system, rows):
                self._effects(group).add_cascade(effect)

    def _refuse(self, key: str, reason: str) -> None:
        self._invalid[next(iter(self._invalid), f"{key}: {reason}")] += 1

    def _count_emails(self, write: Write) -> None:
        if self._may_email:
            self._unasked.append(write)
        if len(self._unasked) >= self._flow.batch_size:
            self._ask_about_emails()

    def _ask_about_emails(self) -> None:
        writes, self._unasked = self._unasked, []
        if writes and (kinds := self._connector.inner.emails(self._flow, writes)):
            self._outcome.emails.setdefault(self._flow.system, Counter()).update(kinds)

    def _finish(self) -> None:
        self._ask_about_emails()
        for group in list(self._deletions):
            self._count_cascades(group)
        for example, records in self._invalid.items():
            text = f"Records that {self._flow.name} cannot write, and that become dead letters: {records:,}. {example}"
            self._outcome.note(self._flow.system, text)

    def _judge(self, table_rows: int, survey_cause: Cause = "first copy") -> None:
        flow = self._flow
        for group, effects in self._groups.items():
            if isinstance(group, Question) or group == "event":  # the flow that reads has judged those
                continue
            rows = sum(effect.rows for effect in effects.all() if not effect.is_cascade)
            cascaded = sum(effect.rows for effect in effects.all() if effect.is_cascade)
            if group == "existing":
                harm, what = Harm(survey_cause, table_rows, foreign=rows), "would overwrite"
            else:
                harm, what = Harm(group, table_rows, rows, cascaded), "would delete"
            verdict = judge(flow, harm)
            if verdict.action != "pass":
                reason = f"Rows that {flow.name} {what}: {rows:,}. {verdict.reason}"
                kind: Literal["existing", "removals"] = "existing" if harm.foreign else "removals"
                effects.question = self._outcome.ask(Question(kind, flow.system, flow.name, reason))

    def _pages_of_keys(self) -> Iterator[list[str]]:
        return chunks(record_keys(self._store, self._flow.entity), KEYS_AT_ONCE)


class TwoWayWrites(Writes):
    """The system was read into the copy, so the hub's own planner knows what it lacks."""

    def run(self) -> None:
        planner, drafts = TwoWay(self._pipeline, self._route), list[str]()
        config, is_new = self._pipeline.config, self._store.rows.get(COPIED + self._flow.name) is None
        if is_new_shop := is_new and reviews.has_products(config, self._flow):  # as its first run will
            reviews.equip(config, self._store, self._connector.inner)
            reviews.note_start(self._store, self._flow)
        for keys in self._pages_of_keys():
            planned = planner.plan(keys)
            for item in (planner.plan(keys, earlier=planned) if planned.refs or planned.catch_up else planned).items:
                self._add(item)
                if is_new_shop and reviews.creates_draft(self._connector.inner, self._flow, item):
                    drafts.append(item.write.key)
        if drafts:
            text = f"Products that {self._flow.name} creates as drafts: {len(drafts):,}, such as {drafts[0]}."
            self._outcome.note(
                self._flow.system, f"{text} Check their taxes and shipping in the shop, and publish them."
            )
        self._finish()
        if "changed file" in self._groups:
            self._judge(sum(map(len, self._pages_of_keys())))

    def _add(self, item: Item) -> None:
        assert item.intent is not None
        key, fields = item.write.key, self._route.mapper.fields
        changed = sorted(fields_of(item.intent.values), key=lambda name: name not in fields.ledgers)
        if not self._route.exact:  # an API has its own spelling of a number or a time, which stays
            known, values = item.intent.known, item.intent.values
            changed = [name for name in changed if not _is_respelled(known.get(name), values[name])]
        if item.error:
            self._refuse(key, item.error)
            return
        self._count_emails(item.write)
        if item.write.deleted:
            is_withheld = self._flow.restriction and load_published(self._store, self._flow.entity, [key])[0].exists
            is_new_rule = is_withheld and not self._previous.is_unchanged(self._route)
            self._delete("changed file" if is_new_rule else self._group_of(key), key)
        elif item.intent.creates:
            self._effects(self._group_of(key)).of("create").add(key)
        elif changed:
            name, old, new = changed[0], item.intent.known.get(changed[0]), item.intent.values[changed[0]]
            example = change_example(key, name, old, new, is_personal=name in fields.personal)
            self._effects(self._group_of(key)).of("change").add(example)


def _is_respelled(old: object, new: object) -> bool:
    return None not in (old, new) and not isinstance(new, str) and same(old, new)


class Messages(Writes):
    """Plans a flow whose system cannot be compared.  It gets the records that change, and at first all of them."""

    def run(self) -> None:
        flow, planner = self._flow, OneWay(self._pipeline, self._route)
        sends_all = flow.backfill and flow.deliver == "state" and not self._previous.is_unchanged(self._route)
        for keys in self._pages_of_keys():
            records = load_published(self._store, flow.entity, keys)
            due = [key for key, each in zip(keys, records, strict=True) if sends_all or self._previous.is_news(each)]
            for item in planner.plan(due).items:
                if item.error:
                    self._refuse(item.write.key, item.error)
                else:
                    action: Literal["delete", "create"] = "delete" if item.write.deleted else "create"
                    self._effects(self._group_of(item.write.key)).of(action).add(item.write.key)
                    self._count_emails(item.write)
        text = f"{flow.name} cannot be compared. Each record that it would be sent counts as created or deleted."
        self._outcome.note(flow.system, text)
        self._finish()


class OneWayWrites(Writes):
    """Plans the writes to a target by comparing it with the copy, as `reconcile` compares it with the store."""

    def __init__(
        self, pipeline: Pipeline, previous: Previous, outcome: Outcome, side: Side, connector: ReadOnly
    ) -> None:
        super().__init__(pipeline, previous, outcome, side.route, connector)
        self._side, self._planner = side, OneWay(pipeline, side.route)
        self._claims = Claims(pipeline.state, side.flow)
        self._survey = self._claims.survey() or Survey()
        self._is_surveyed = self._survey.is_done or not connector.can("look_up")
        self._is_new = not previous.is_unchanged(side.route)
        self._has_backlog = not self._is_new and previous.has_backlog(side.route)
        self._left_alone = 0

    def run(self, progress: Progress) -> None:
        def show_progress(_asked_system: bool) -> None:
            progress(self._flow.name, comparison.read, comparison.listing.total)

        comparison = Comparison(self._store, self._side, self._connector, show_progress)
        for page, mismatches in comparison.listed():
            self._left_alone += len(page.keyless)
            claims = self._claims.of([each.key for each in mismatches])
            for each in mismatches:
                self._add_listed(each, claims.get(each.key))
        records_expire = self._connector.records_expire(self._flow)
        for mismatches in comparison.absent():
            for each in mismatches:
                if self._is_due(each.merged) or (self._is_repaired and self._flow.backfill and not records_expire):
                    self._effects(self._group_of(each.key)).of("create").add(each.key)
                    self._count_emails_of(each.key)
        self._finish()
        self._judge(comparison.read, self._survey.cause)
        if self._left_alone:
            table = self._flow.resource or self._flow.entity
            self._outcome.note(self._flow.system, f"Rows of {table} that stay as they are: {self._left_alone:,}.")

    @property
    def _is_repaired(self) -> bool:
        return self._flow.verify and self._flow.repair

    def _count_emails_of(self, key: str) -> None:
        for item in self._planner.plan([key], force=True).items if self._may_email else ():
            if not item.error:
                self._count_emails(item.write)

    def _is_due(self, record: Published) -> bool:
        """Whether the flow would deliver the record without a verification."""
        return self._previous.is_news(record) or self._has_backlog or (self._is_new and self._flow.backfill)

    def _add_listed(self, mismatch: Mismatch, claim: Claim | None) -> None:
        kind = mismatch.differences[0].kind
        is_foreign = not self._is_surveyed or (claim is not None and not claim.is_own and claim.status != "allowed")
        is_spared = self._is_surveyed and claim is not None and claim.status == "spared"
        if kind == "invalid":
            self._refuse(mismatch.key, mismatch.differences[0].found)
        elif not mismatch.merged.version or (
            (is_foreign or is_spared) if kind == "extra" else is_foreign and is_spared
        ):
            self._left_alone += 1
        elif kind == "extra":
            self._add_extra(mismatch, claim)
        elif self._is_due(mismatch.merged) or self._is_repaired:
            self._add_change(mismatch, is_foreign=is_foreign)

    def _add_change(self, mismatch: Mismatch, *, is_foreign: bool) -> None:
        """A value that the target has only rounded or padded is no change, and filling in a null overwrites nothing."""
        is_due = self._is_due(mismatch.merged)
        changes = [
            each
            for each in mismatch.differences
            if not each.adaptation or (is_due and not is_stored_form(each.found, each.expected))
        ]
        if overwritten := [each for each in changes if each.found is not None]:
            changes = overwritten
        if changes:
            first, group = changes[0], "existing" if is_foreign and overwritten else self._group_of(mismatch.key)
            example = change_example(mismatch.key, first.field, first.found, first.expected, is_personal=first.personal)
            self._effects(group).of("change").add(example)
            self._count_emails_of(mismatch.key)

    def _add_extra(self, mismatch: Mismatch, claim: Claim | None) -> None:
        """The record is deleted, or the flow leaves it out."""
        key, record, group = mismatch.key, mismatch.merged, self._group_of(mismatch.key)
        is_due, exists = self._is_due(record), record.exists or isinstance(record, Withheld)
        if claim is not None and claim.status == "held":
            self._delete(claim.cause, key)
        elif record.exists and not (is_due and (self._survey.has_unlisted_rows or self._planner.may_have(key))):
            self._left_alone += 1
        elif group == "event" and ((exists and self._is_new) or record.correlation == CHANGED_QUERY):
            self._delete("changed file", key)
        elif is_due or self._is_repaired:
            self._delete(group if is_due or self._connector.inner.keeps_only_copies else "repair", key)
