"""Lets a flow's writes through to its connector, after saving the rows that they destroy, or withholds some.

A source's ordinary creations and updates pass without a look at the system.  For any other write, the gate reads the
row that is there.
"""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Result, Write
from crdtsync.hub.kit.effects import change_example
from crdtsync.hub.kit.expressions import MISSING, getter
from crdtsync.hub.kit.gate_policy import CHANGED_QUERY, Cause, Harm, judge
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.mapping.pages import Invalid, Item, PackedItem
from crdtsync.hub.mapping.sameness import is_stamp, is_stored_form, same
from crdtsync.hub.records.claims import FOREIGN, UNSURVEYED, Claim, Claims, Survey
from crdtsync.hub.records.generated_keys import keys_can_clash, reads_all_rows
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.stored import read_merged, read_version
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.restored_hub import is_before_recovery, why_writes_wait
from crdtsync.hub.rules.identity.witnesses import Witnesses
from crdtsync.hub.rules.privacy.screen import Level, Screen
from crdtsync.hub.rules.storage_classes import StorageClasses
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.gate import unseen_children
from crdtsync.hub.stages.gate.addresses import bare_name, holds_records
from crdtsync.hub.stages.gate.equal_rows import EqualRows
from crdtsync.hub.stages.gate.unread_edits import UnreadEdits
from crdtsync.hub.stages.kept.keeper import Keeper
from crdtsync.hub.stages.kept.pages import FOLLOWING
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory.decisions import holder_of
from crdtsync.hub.store.links.edit import INITIAL
from crdtsync.hub.store.logs import cursors, dead_letters, undo_log
from crdtsync.hub.tasks.lifecycle import conditions

TOO_LARGE = (
    "The write would destroy a row or a cascade that is too large to save for an undo. Raise changes_bytes_max in "
    "[hub.retention], or delete the row yourself. Then replay this letter."
)

Send = Callable[[list[Item]], list[Result]]

WITHHELD = Result("rejected", "The write waits for a decision, or a person has decided against it.")  # no dead letter
CLOCK_SLACK = 5.0  # s by which a version can be ahead of its commit
LEFT_OUT = "The table has another row with this key, which the flow leaves out. Give one of the two another key."
SPREADS = (
    "The record has no consent, but a foreign key would delete or change rows of {tables} with it, which the hub "
    "reads. It waits until they are gone. List that foreign key in `foreign_keys` of their entity."
)
REACHES = (
    "The row has left the subset, but a foreign key would delete or change rows of {tables} with it. It stays until "
    "those no longer refer to it."
)
UNSEEN = WholeRow({}, None)


@dataclasses.dataclass
class _Decisions:
    """For one batch."""

    survey: Survey
    classes: StorageClasses
    results: dict[str, Result] = dataclasses.field(default_factory=dict)  # by key, of the writes that are not sent
    claims: dict[str, Claim] = dataclasses.field(default_factory=dict)  # new ones
    adopted: list[str] = dataclasses.field(default_factory=list)
    doomed: dict[Cause, list[tuple[Write, WholeRow]]] = dataclasses.field(default_factory=lambda: defaultdict(list))

    def withhold(self, key: str, claim: Claim) -> None:
        self.results[key], self.claims[key] = WITHHELD, claim


class Gate:
    """Guards the writes of one flow.  Only the task that writes the flow uses it."""

    def __init__(
        self, pipeline: Pipeline, witnesses: Witnesses, route: Route, is_copied: Callable[[], bool] = lambda: True
    ) -> None:
        """`is_copied`: whether the flow, as it is now, has delivered all records.

        Until then, a removal is put down to a changed file, unless the subset has stored that an edit has caused it.
        """
        self._screen, self._members = Screen.of(pipeline.state, route), Members.of(pipeline.state, route.flow)
        self._is_copied = is_copied
        self._pipeline, self._store, self._route, self._flow = pipeline, pipeline.state, route, route.flow
        self._claims, self._keeper = Claims(pipeline.state, route.flow), Keeper(pipeline, route)
        self._witnesses, self._started = witnesses, pipeline.clock.time()
        self._was_copy = route.two_way and holder_of(pipeline.state, route.flow).copy is not None
        self._unread_edits = UnreadEdits(pipeline, route) if route.two_way and route.exact else None
        self._equal_rows = EqualRows(pipeline, route) if route.two_way and route.exact else None
        self._obstructed: set[str] = set()  # the keys of two-way creations that have met a row once

    def write(self, connector: Connector, items: list[Item], send: Send) -> list[Result]:
        """One result for each item; `WITHHELD` itself for one that is withheld.  Raises Unavailable."""
        if (decisions := self._decisions(connector, items)) is None:
            return send(items)
        self._carry_out(connector, decisions)
        survey = decisions.survey
        if not decisions.results:
            return self._send(connector, items, send, survey)
        passing = [item for item in items if item.write.key not in decisions.results]
        results = iter(self._send(connector, passing, send, survey) if passing else ())
        return [decisions.results.get(item.write.key) or next(results) for item in items]

    def passes(self, connector: Connector, items: list[Item]) -> bool:
        """Return whether the items may be written although the gate has looked without locks.  Raises Unavailable.

        That holds if they destroy only rows that their source has deleted, which it then saves.  The write has to fail
        as a whole if one of its creations meets a row.
        """
        if any(item.write.correlation.startswith(undo_log.ID_PREFIX) for item in items):
            return False
        if (decisions := self._decisions(connector, items)) is None:
            return True
        doomed = ((cause, row) for cause, rows in decisions.doomed.items() for _, row in rows)
        if decisions.results or any(cause != "event" or row.may_cascade for cause, row in doomed):
            return False
        self._carry_out(connector, decisions)
        return True

    def passes_creations(self) -> bool:
        """Whether all of a source's creations with `only_new` would pass without a look.  Raises Unavailable."""
        self._require_no_wait()
        survey = self._claims.survey() or Survey(is_done=True)
        return survey.is_done and not (self._is_changing(survey) or self._claims.any)

    def awaits_review(self, item: Item) -> bool:
        """Return whether a deletion is a repair that would be withheld, since no review has allowed it yet."""
        claim = self._claims_on([item]).get(item.write.key)
        is_repair = self._cause(item, "event") == "repair" and not _is_answer(item.write)
        return is_repair and (claim is None or claim.status != "allowed")

    def already_written(self, connector: Connector, writes: Sequence[Write]) -> set[str]:
        """Return the keys whose rows are as one of the writes would leave them.  Raises Unavailable."""
        by_key = {write.key: write for write in writes}
        rows = dict(zip(by_key, _look_up(connector, self._route, list(by_key.values())), strict=True))
        classes, found = StorageClasses(connector, self._flow), set()
        for write in writes:
            if (row := rows[write.key]) is None:
                continue
            lacks_value = any(old is None and new is not None for _, old, new in self._values(row.data, write.changed))
            if not (lacks_value or self._difference(write, row, classes)):
                found.add(write.key)
        return found

    # -- before the write

    def _decisions(self, connector: Connector, items: list[Item]) -> _Decisions | None:
        """Returns None for a system that holds no records."""
        self._require_no_wait()
        if not holds_records(self._flow):
            return None
        survey = self._claims.survey() or Survey(is_done=True)
        if not survey.is_done:
            raise conditions.MustWait(conditions.SURVEY.about(self._flow.system))
        self._decide(connector, items, decisions := _Decisions(survey, StorageClasses(connector, self._flow)))
        return decisions

    def _require_no_wait(self) -> None:
        if reason := why_writes_wait(self._pipeline, self._witnesses, self._flow):
            raise conditions.MustWait(reason)  # the connection that was just made has shown it

    def _is_changing(self, survey: Survey) -> bool:
        """Whether a one-way flow is delivering all records again, because the file has changed."""
        return not self._route.two_way and survey.fingerprint not in ("", self._route.fingerprint)

    def _decide(self, connector: Connector, items: list[Item], decisions: _Decisions) -> None:
        is_changing = self._is_changing(decisions.survey)
        claims = self._claims_on(items)
        if claims and not is_changing:
            items = [item for item in items if self._row_key(item.write) in claims or self._stands_out(item)]
        elif not is_changing:
            items = [item for item in items if type(item) is not PackedItem and self._stands_out(item)]
        if not items:
            return
        usual: Cause = "first copy" if decisions.survey.fingerprint == UNSURVEYED else "changed file"
        causes = {item.write.key: self._cause(item, usual if is_changing else "event") for item in items}
        if undone := [item.write for item in items if causes[item.write.key] == "undo" and not item.write.deleted]:
            self._keeper.restore(connector, undone)
        writes = []
        for write in (item.write for item in items):
            if write.previous is not None:
                self._decide_move(write, claims.get(self._row_key(write)), decisions)
            elif write.key in claims or self._may_destroy(connector, write, causes[write.key]):
                writes.append(write)
        for write, row in zip(writes, _look_up(connector, self._route, writes), strict=True):
            self._decide_one(connector, write, causes[write.key], row, claims.get(write.key), decisions)
        self._spare_unseen_children(connector, decisions)

    def _spare_unseen_children(self, connector: Connector, decisions: _Decisions) -> None:
        doomed = decisions.doomed.get("event", [])
        cascading = [write for write, row in doomed if row.cascade and not self._is_removal(write)]
        if refused := dict(unseen_children.refusals(self._pipeline, self._route, connector, cascading)):
            decisions.results |= refused
            decisions.doomed["event"] = [(write, row) for write, row in doomed if write.key not in refused]

    def _claims_on(self, items: list[Item]) -> dict[str, Claim]:
        if not self._claims.any:
            return {}
        keys = [self._row_key(item.write) for item in items]
        with self._pipeline.lock:  # a review holds it from requesting these writes until it has allowed them
            return self._claims.of(keys)

    def _stands_out(self, item: Item) -> bool:
        """Whether it may be anything but a source's ordinary creation or update."""
        write = item.write
        if write.deleted or write.forced or write.correlation.startswith(undo_log.ID_PREFIX):
            return True
        return item.intent is not None and (_is_answer(write) or self._replaces_a_first_value(item))

    def _replaces_a_first_value(self, item: Item) -> bool:
        """Whether a two-way write overwrites a value only because another system's backfill has found another.

        In a table that has been a one-way copy, any value may be an edit that the hub has never read.
        """
        intent, ledgers = item.intent, self._route.mapper.fields.ledgers
        if self._was_copy and intent is not None and not intent.creates and not self._is_copied():
            return True
        if intent is None or not intent.known or min(intent.times.values()) > INITIAL or intent.creates:
            return False
        replaced = (name for name, value in intent.known.items() if value is not None and name not in ledgers)
        return any(intent.times[name] <= INITIAL for name in replaced)

    def _row_key(self, write: Write) -> str:
        if write.previous is not None:
            with suppress(Invalid):
                return self._route.mapper.key(write.previous) or write.key
        return write.key

    def _cause(self, item: Item, usual: Cause) -> Cause:
        """`usual` is that of a one-way flow's writes in general: not `event` while it delivers all records again."""
        write = item.write
        if self._is_removal(write):
            return "event" if self._is_copied() or self._is_moved_out(write) else "changed file"
        if write.correlation.startswith(undo_log.ID_PREFIX):
            return "undo"
        if _is_answer(write):
            return "repair"
        if self._route.two_way:
            return "event" if write.deleted or not self._replaces_a_first_value(item) else "first copy"
        if not write.deleted:
            return "repair" if write.forced and usual == "event" else usual
        if write.correlation == CHANGED_QUERY or (usual == "changed file" and self._exists(write.key)):
            return "changed file"
        return "repair" if write.forced and not self._is_outstanding(write) else "event"

    def _is_removal(self, write: Write) -> bool:
        return write.deleted and self._screen is not None and self._screen.present_verdict(write.key).hides

    def _is_moved_out(self, write: Write) -> bool:
        return self._members is not None and self._members.is_moved_out(self._flow.name, write.key)

    def _exists(self, key: str) -> bool:
        (row,) = self._store.rows.packed(state.merged_prefix(self._flow.entity), [key])
        merged = read_merged(row)
        return merged.exists and not merged.withdrawn

    def _is_outstanding(self, write: Write) -> bool:
        """Whether a forced deletion is one that a source has reported, and that has yet to succeed."""
        if self._store.rows.get(state.DEAD_LETTERS + dead_letters.delivery_id(self._flow, write.key)) is not None:
            return True
        cursor = cursors.load(self._store, self._flow.name, self._route.fingerprint)
        if cursor is None:
            return not self._exists(write.key)
        return cursors.may_lack(self._store, cursor, self._version_of_change(write))

    def _version_of_change(self, write: Write) -> int:
        """Return the version that dates a write's change.  After a restore, a forced write has a later one."""
        if not write.forced:
            return write.version
        (row,) = self._store.rows.packed(state.merged_prefix(self._flow.entity), [write.key])
        return min(write.version, read_version(row))

    def _may_destroy(self, connector: Connector, write: Write, cause: Cause) -> bool:
        """Anything that the change log lacks.  Nothing of a person who is forgotten is saved."""
        if cause in ("event", "undo"):
            return write.deleted and not (write.erase or connector.keeps_only_copies)
        return not write.erase

    def _decide_move(self, write: Write, claim: Claim | None, decisions: _Decisions) -> None:
        """A row that is not the hub's keeps its key.  The ordinary write that follows creates the record."""
        if claim is not None and not claim.is_own and claim.status != "allowed":
            decisions.results[write.key] = Result()

    def _decide_one(
        self,
        connector: Connector,
        write: Write,
        cause: Cause,
        row: WholeRow | None,
        claim: Claim | None,
        decisions: _Decisions,
    ) -> None:
        difference = "" if row is None or write.deleted else self._difference(write, row, decisions.classes)
        is_harmless = row is None or not (write.deleted or difference)
        if claim is not None and (is_harmless or self._ends_claim(write, cause, claim)):
            decisions.adopted.append(write.key)
            claim = None
        if row is None or is_harmless or (write.erase and claim is None):
            return
        may_go = cause == "event" if claim is None else claim.status == "allowed"
        if may_go and row.cascade and self._is_removal(write) and (reason := self._spreading(write, row)):
            decisions.results[write.key] = Result("rejected", reason, curable=True)
        elif claim is None:
            self._decide_own(connector, write, cause, row, decisions)
        elif claim.status == "allowed":
            decisions.doomed[claim.cause] += [] if write.erase else [(write, row)]
        elif claim.is_own or (claim.status != "foreign" and write.deleted == claim.is_deletion):
            decisions.results[write.key] = WITHHELD
        else:
            self._decide_foreign(write, cause, row, claim, difference, decisions)

    def _spreading(self, write: Write, row: WholeRow) -> str:
        """Return why the cascade of a removal is not acceptable, or "".

        Without consent, it must not reach a table from which the hub would carry it to other systems.  A row that has
        only left a subset destroys nothing.
        """
        if self._screen is not None and self._screen.present_verdict(write.key).level == Level.OUTSIDE:
            return REACHES.format(tables=", ".join(sorted(row.cascade)))
        flows = self._pipeline.config.whole.flows_of(self._flow.system)
        read = {bare_name(flow.resource) for flow in flows if flow.inbound}
        tables = sorted(table for table in row.cascade if bare_name(table) in read)
        return SPREADS.format(tables=", ".join(tables)) if tables else ""

    def _ends_claim(self, write: Write, cause: Cause, claim: Claim) -> bool:
        """Whether the hub no longer wants to delete a row of its own, or now wants that because its source has."""
        if not claim.is_own:
            return False
        is_reported = cause == "event" and claim.cause == "changed file" and not self._exists(write.key)
        return write.erase or not write.deleted or is_reported

    def _decide_own(
        self, connector: Connector, write: Write, cause: Cause, row: WholeRow, decisions: _Decisions
    ) -> None:
        if cause == "repair":  # a cache that has come back from an old snapshot has nothing to lose
            needs_review = not (connector.keeps_only_copies or _is_answer(write))
        else:
            needs_review = cause == "changed file" or (cause == "undo" and bool(row.cascade))
        if write.deleted and needs_review:
            decisions.withhold(write.key, Claim("held", True, cause, True, write.key))
        elif write.deleted or cause not in ("event", "undo"):
            decisions.doomed[cause].append((write, row))

    def _decide_foreign(
        self, write: Write, cause: Cause, row: WholeRow, claim: Claim, difference: str, decisions: _Decisions
    ) -> None:
        """A target that was filled from a dump can get a source's deletion as the first write to a row."""
        survey = decisions.survey
        if write.deleted:
            is_news = self._version_of_change(write) / 1e6 > survey.time and (cause == "event" or write.erase)
            # A row that waits for a person may come from another node's first copy, so the question stays.
            may_be_own = claim.status == "held" and not self._pipeline.layouts.standing.alone
            if not (claim.status == "foreign" or may_be_own) or not is_news or self._exists(write.key):
                decisions.results[write.key] = Result()
                decisions.claims |= {write.key: FOREIGN} if claim.status == "held" else {}
                return
        if judge(self._flow, Harm(survey.cause, 1, foreign=1)).action != "pass":
            decisions.withhold(write.key, Claim("held", False, survey.cause, write.deleted, difference or write.key))
        else:
            decisions.adopted.append(write.key)
            decisions.doomed[survey.cause] += [] if write.erase else [(write, row)]

    def _difference(self, write: Write, row: WholeRow, classes: StorageClasses) -> str:
        """An example of what a write would overwrite, or "".  Filling in a missing value overwrites nothing."""
        is_personal = self._flow.pii and bool(self._route.mapper.fields.personal)
        paths = {} if self._route.mapper.transforms_out else self._flow.map
        for name, old, new in self._values(row.data, write.changed):
            if old is None or old is MISSING:
                continue
            if classes.differ(paths.get(name, name), old, new) or not (
                same(old, new)
                or is_stored_form(old, new)
                or (write.only_new and is_stamp(old, new, write.version / 1e6, self._pipeline.clock.time()))
            ):
                return change_example(write.key, name, old, new, is_personal=is_personal)
        return ""

    def _values(self, found: dict[str, Any], written: dict[str, Any]) -> list[tuple[str, Any, Any]]:
        """(name, old, new).  A `map` can write a part of a nested object."""
        if not self._flow.map or self._route.mapper.transforms_out:
            return [(name, found.get(name), new) for name, new in written.items()]
        getters = {name: getter(path) for name, path in self._flow.map.items() if self._route.mapper.sends(name)}
        return [(name, get(found), new) for name, get in getters.items() if (new := get(written)) is not MISSING]

    def _carry_out(self, connector: Connector, decisions: _Decisions) -> None:
        """A row is saved before its claim goes, so that a crash in between loses nothing."""
        for cause, doomed in decisions.doomed.items():
            if seen := [(write, row) for write, row in doomed if row is not UNSEEN]:
                if self._unread_edits is not None:
                    self._unread_edits.check(seen)
                if self._equal_rows is not None:
                    self._equal_rows.check(seen)
                too_large = self._keeper.keep(connector, cause, seen)
                if cause not in FOLLOWING:  # nobody has changed or deleted these records
                    decisions.results |= dict.fromkeys(too_large, Result("rejected", TOO_LARGE))
        if decisions.claims or decisions.adopted:
            with self._pipeline.lock:
                self._claims.drop(decisions.adopted)
                self._claims.note_withheld(
                    self._pipeline.clock.time() if decisions.claims else self._claims.withheld_at
                )
                self._claims.put(decisions.claims)

    # -- the write

    def _send(self, connector: Connector, items: list[Item], send: Send, survey: Survey) -> list[Result]:
        """A creation with `only_new` shows a row that the system has added itself."""
        results = send(items)
        if self._route.two_way and reads_all_rows(self._route.reading.flow):  # the row's event will come
            return results
        places = [place for place, each in enumerate(results) if each.status == "stale" and items[place].write.only_new]
        if self._route.two_way:
            places = [place for place in places if self._has_awaited_event(items[place].write.key)]
        if not places:
            return results
        writes = [items[place].write for place in places]
        decisions = _Decisions(survey, StorageClasses(connector, self._flow))
        for write, row in zip(writes, _look_up(connector, self._route, writes), strict=True):
            if row is None or not (difference := self._difference(write, row, decisions.classes)):
                continue
            if self._may_leave_out_other_records():
                decisions.results[write.key] = Result("rejected", LEFT_OUT)
            elif not self._route.two_way and self._is_first_state(write):
                self._decide_foreign(write, "event", row, FOREIGN, difference, decisions)
            else:
                decisions.doomed["first copy"].append((write, row))
        self._carry_out(connector, decisions)
        again = [place for place in places if items[place].write.key not in decisions.results]
        for place in again:
            items[place].write.only_new = False
        answers = dict(zip(again, send([items[place] for place in again]) if again else (), strict=True))
        outcome = {place: answers.get(place) or decisions.results[items[place].write.key] for place in places}
        return [outcome.get(place, result) for place, result in enumerate(results)]

    def _may_leave_out_other_records(self) -> bool:
        """Return whether a row that a two-way flow does not select may be something else than its key's record."""
        reader = self._route.reading.flow if self._route.two_way else None
        return bool(reader and (reader.where or reader.transform)) and keys_can_clash(self._store, self._route)

    def _has_awaited_event(self, key: str) -> bool:
        """The first time, the writes wait until the log is read.  A row that has no event by then gets none."""
        if key in self._obstructed:
            self._obstructed.remove(key)
            return True
        self._obstructed.add(key)
        self._pipeline.in_flight.awaited_log[self._route.link_prefix] = self._pipeline.clock.time()
        return False

    def _is_first_state(self, write: Write) -> bool:
        """Whether an earlier attempt can only have written these very values, so that another row is not the hub's."""
        if is_before_recovery(self._store.rows, write.version / 1e6):
            return False
        if not self._pipeline.layouts.standing.alone and write.time < self._started:
            return False  # another node may have gone further
        (row,) = self._store.rows.packed(state.merged_prefix(self._flow.entity), [write.key])
        merged = read_merged(row)
        if merged.version != write.version or merged.deleted_at >= INITIAL:
            return False
        since = write.version / 1e6 - CLOCK_SLACK
        entries = self._pipeline.change_log.entries(self._flow.entity, since=since, mentioning=[write.key])
        changes = (entry.change for entry in entries)
        last = next((each for each in changes if (each.key, each.version) == (write.key, write.version)), None)
        return last is not None and last.kind == "create"


def _is_answer(write: Write) -> bool:
    """Whether it replaces or deletes a row that was held.  The change log lacks its values, and a person has agreed."""
    return write.correlation == held_rows.CORRELATION and not write.is_new


def _look_up(connector: Connector, route: Route, writes: Sequence[Write]) -> list[WholeRow | None]:
    """A system that cannot say what it has may have any row that is to be deleted.  Nothing of that can be saved."""
    if writes and connector.can("look_up"):
        with suppress(NotImplementedError):
            return connector.look_up(route.flow, writes)
    return [UNSEEN if write.deleted else None for write in writes]
