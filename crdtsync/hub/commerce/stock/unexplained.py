"""Judges the differences of a system's stock levels that its orders have not explained in time.

A difference is judged after a poll that began at least the connector's `lag` after it was seen, and with a level that
was read after that poll.  Nothing here writes to the system: a correction only makes the amount due.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from typing import Any

from crdtsync.hub.commerce.stock.account import Account, Lasting, Outcome, Verdict
from crdtsync.hub.commerce.stock.accounts import all_accounts
from crdtsync.hub.commerce.stock.entered_levels import EnteredLevels
from crdtsync.hub.commerce.stock.levels import LevelWrites
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.offers import spread
from crdtsync.hub.records.ledger_reads import counted_at, level_at, level_of
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Post, Work
from crdtsync.hub.recovery.doubted_counts import HELD, HELD_LEVELS, doubts_about
from crdtsync.hub.recovery.restored_hub import is_before_recovery
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.rereads import fetch
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.stages.merge.policies import RESOLUTION
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.store.logs.event_log import Entry, EventLog

log = logging.getLogger("crdtsync.hub")

JUDGED_AT_ONCE = 100
TAKEOVER_SECONDS = 60  # in which a successor reads the levels that the last node may have written
AFTER_COUNT = 0.001  # s
COUNTED_AS = {"correct": "corrected", "adjust": "adjusted", "conflict": "disputed"}  # in logs and metrics
CONSEQUENCES = {
    "correct": "The hub corrects the level there.",
    "adjust": "The hub books that as an adjustment.",
    "conflict": "It stays there until a person decides.",
}
QUESTIONS = {
    "erased": "A write of the hub may have erased a sale of the same moment there. ",
    "unknown order": "An order from before the hub's start has changed, and may have moved to another location. ",
    "entered twice": "A database's level has changed meanwhile. If that is the same change, the side hub is right. ",
}
UNKNOWN_WRITES = "The hub cannot tell which of its own writes have arrived there, and writes no further level. "

Row = dict[str, Any]


class Judge:
    """For one two-way flow.  Only the flow's loop uses it, between batches."""

    def __init__(
        self,
        pipeline: Pipeline,
        route: Route,
        levels: LevelWrites,
        source: Source,
        has_read_until: Callable[[str, float], bool],
    ) -> None:
        """`has_read_until` tells whether the log of a system has been read up to a time."""
        self._pipeline, self._route, self._flow, self._source = pipeline, route, route.flow, source
        self._levels, self._accounts = levels, levels.accounts
        chosen = {route.flow.unexplained, route.reading.flow.unexplained} - {"lower"}
        self._policy = chosen.pop() if chosen else "lower"
        self._entered = EnteredLevels(pipeline, route, has_read_until)
        has_failed = heartbeats.has_failed_holder(pipeline.state, pipeline.config.systems[route.flow.system])
        levels.taken_over_until = pipeline.clock.time() + TAKEOVER_SECONDS if has_failed else 0
        self._has_loaded, self._has_held = False, pipeline.state.rows.get(HELD_LEVELS + route.link_prefix, False)
        self._reports: list[tuple[Outcome, Row]] = []  # of the unit of work at hand

    def run(self, connector: Connector) -> bool:
        """Judge what has waited long enough, and carry out people's decisions.  Returns whether more is due."""
        if not self._has_loaded:
            for key, accounts in all_accounts(self._pipeline.state, self._flow.entity, self._route.link_prefix):
                self._levels.note(key, accounts)
            self._has_loaded = True
        waiting, rows = self._levels.waiting, self._pipeline.state.rows
        if (has_held := bool(self._levels.uncompared)) != self._has_held:
            rows.put(HELD_LEVELS + self._route.link_prefix, has_held)  # for the status
            self._has_held = has_held
        if not (waiting or self._levels.disputed):
            return False
        until = self._source.orders_read_until(self._flow)
        if waiting and (later := [since for since in waiting.values() if since > until]):
            self._source.read_orders_until(self._flow, min(later))
        is_due = min(waiting.values(), default=math.inf) <= until
        if self._policy == "adjust" and not (is_due and self._entered.are_read()):
            until = 0  # that leaves the conflicts which are decided or have lapsed
        keys = [*self._decided(), *(key for key, since in waiting.items() if since <= until)]
        if some := list(dict.fromkeys(keys[:JUDGED_AT_ONCE])):
            self._read_levels(connector, some)
            self._judge(some, until)
        return len(keys) > JUDGED_AT_ONCE

    def _decided(self) -> list[str]:
        """The keys of the records with a conflict that is no longer open."""
        keys = {id: key for key, ids in self._levels.disputed.items() for id in ids}
        rows = self._pipeline.state.rows.packed(state.OPEN_CONFLICTS, keys)
        return [key for key, row in zip(keys.values(), rows, strict=True) if row is None]

    def _read_levels(self, connector: Connector, keys: list[str]) -> None:
        """The webhook of a level may be lost, and the order be known."""
        work = Work(self._pipeline.state)
        records = [each for each in work.records(self._flow.entity, keys) if self._has_difference(work, each)]
        refs = [ref for record in records if (ref := work.link(record, self._route.link_prefix).ref) is not None]
        if refs and connector.can("fetch"):
            self._source.take_fetched(self._flow, fetch(connector, self._flow, refs))

    def _has_difference(self, work: Work, record: Record) -> bool:
        return any(account.unexplained for account in self._accounts.of(work, record).values())

    def _judge(self, keys: list[str], until: float) -> None:
        self._reports = []
        with self._pipeline.work() as work:
            judged = {}
            for record in work.records(self._flow.entity, keys):
                accounts = judged[record.key] = self._accounts.follow(work, record)
                if work.link(record, self._route.link_prefix).intent is not None:
                    judged[record.key] = {}  # the answer to its write brings it back
                    continue
                if any(mark.kind == HELD for mark in record.merged.conflicts.values()):
                    judged[record.key] = {}  # likewise the comparison of a database's level
                    continue
                for name, account in accounts.items():
                    self._levels.compare(work, record, name, account)
                    if account.is_first:
                        continue
                    if account.conflict:
                        self._review_conflict(work, record, name, account)
                    self._judge_account(work, record, name, account, until)
                    account.end_doubt(until)
                self._accounts.save(work, record)
        for key, accounts in judged.items():
            self._levels.note(key, accounts)
        self._report()

    # -- one level

    def _judge_account(self, work: Work, record: Record, name: str, account: Account, until: float) -> None:
        offer, doubt = self._route.offers[name], account.doubt
        lasting = account.take_lasting(until, counted_at(work, record, offer.ledgers), work.clock.time())
        if lasting is None or offer.level_in(record.merged.values) is None:
            return
        if doubt and not lasting.is_late and self._judge_doubt(work, record, name, account, lasting, until):
            return
        question = self._question(work, record, name, account, lasting)
        outcome: Outcome = "conflict" if question else self._outcome(account, lasting)
        target = self._levels.target(work, record, name)
        kept = 0 if outcome == "correct" else lasting.uncounted
        if (corrected := lasting.amount - kept) and account.level != target:
            self._log(work, record, name, "correct", corrected, _hint(lasting))
        if kept and outcome == "adjust":
            # A standby that has not heard of this verdict repeats it, and must then post the same movement.
            last = account.verdict.time if account.verdict else 0
            id = state.digest(self._flow.name, record.key, name, lasting.at, last)
            row = self._log(work, record, name, "adjust", kept, _hint(lasting), id)
            self._adjust(work, record, name, kept, lasting.at, self._flow.system, row)
        elif kept:
            account.dispute(kept)
            self._open_conflict(work, record, name, account, question)
        if kept or not account.conflict:
            amount = kept or lasting.amount
            account.verdict = Verdict(
                outcome if kept else "correct", amount, lasting.seen, lasting.at, work.clock.time()
            )

    def _judge_doubt(
        self, work: Work, record: Record, name: str, account: Account, lasting: Lasting, until: float
    ) -> bool:
        """Compare a level of which the hub's own writes may be the cause.  Returns False if the flow's rule applies."""
        doubt, ledgers = account.doubt, self._route.offers[name].ledgers
        assert doubt is not None
        surplus = account.expected + account.disputed - self._levels.target(work, record, name)
        if not doubt.is_asked and (lasting.amount in doubt.amounts or not surplus):
            doubt.allow(each - lasting.amount for each in doubt.amounts)
            return True
        if not (
            doubt.lost_until or doubt.is_of_write or doubt.is_asked or doubt.lowest < lasting.amount < doubt.highest
        ):
            return False
        is_restore = is_before_recovery(work.state.rows, doubt.lost_until or math.inf)
        is_corrected = self._policy == "correct" or (self._policy == "lower" and surplus > 0)
        if is_corrected and not is_restore:  # after that, only the shop may show what tills have sold
            return False
        shared = state.digest(record.name, ledgers, doubt.lost_until if is_restore else doubt.since)[:12]
        ids = [*(mark.id for mark in doubts_about(record, ledgers)), shared]
        closed = list(filter(None, (work.get(state.CLOSED_CONFLICTS + id) for id in ids)))
        answers = (row["closed"] for row in closed if row["status"] == "resolved")
        # While a product sells, only a part may have been judged.  The rest can be the hub's own write too, so the
        # count or the answer that ends the doubt has to cover it.
        rest = account.take_until(until)
        amount, surplus = lasting.amount + rest, surplus + rest
        if max([counted_at(work, record, ledgers), *answers]) >= lasting.since:
            self._log(work, record, name, "correct", amount, "A later count or answer has superseded that. ")
            account.doubt = doubt if doubt.is_asked else None
            return True
        doubt.allow(each - amount + surplus - account.disputed for each in doubt.amounts)
        account.dispute(surplus - account.disputed)
        doubt.is_asked = bool(surplus)
        account.verdict = Verdict("conflict", surplus, lasting.seen, lasting.at, work.clock.time())
        others = (row for id in ids if (row := work.get(state.OPEN_CONFLICTS + id)) and not self._accounts.owns(row))
        if surplus and (other := next(others, None)):  # one answer is enough for all systems
            record.rows |= self._accounts.lapsed(work, account, "Another conflict is about this level.")
            account.conflict = other["id"]
        else:
            self._open_conflict(
                work, record, name, account, UNKNOWN_WRITES, "" if closed or account.conflict else shared
            )
        return True

    def _question(self, work: Work, record: Record, name: str, account: Account, lasting: Lasting) -> str:
        """Why a person has to decide whatever the flow says, if so.  The hub's own doing must not be booked."""
        reason = "" if lasting.is_late else account.suspicion_about(lasting)
        if not (reason or lasting.is_late) and self._levels.may_be_entered_twice(work, record, name, account):
            reason = "entered twice"
        return QUESTIONS.get(reason, "") if reason == "unknown order" or self._policy == "adjust" else ""

    def _outcome(self, account: Account, lasting: Lasting) -> Outcome:
        """A late order gets the outcome of the last verdict, which takes that back."""
        if lasting.is_late and account.verdict:
            return account.verdict.outcome
        if self._policy == "lower":  # a missing unit may have been sold by an order that the hub has not got
            return "conflict" if lasting.uncounted < 0 else "correct"
        return self._policy

    def _adjust(self, work: Work, record: Record, name: str, amount: int, at: float, system: str, row: Row) -> None:
        ledgers = self._route.offers[name].ledgers
        at, posts = max(at, counted_at(work, record, ledgers) + AFTER_COUNT), self._posts(work, record, system, row)
        for ledger, part in spread(amount, {each: level_of(work, record, each) for each in ledgers}).items():
            posts.append(Post(record.name, ledger, f"adjustment-{row['id']}", part, at))
            record.note_movement(ledger, part, at)

    def _count(self, work: Work, record: Record, name: str, row: Row) -> None:
        """Count the ledgers as of a person's answer, so that the shop has the level which they have given."""
        offer, posts = self._route.offers[name], self._posts(work, record, RESOLUTION, row)
        levels = {each: level_at(work, record, each, row["closed"]) for each in offer.ledgers}
        changes = spread(row["value"] + offer.margin * (row["value"] > 0) - sum(levels.values()), levels)
        for ledger, level in levels.items():
            posts.append(Post(record.name, ledger, "", level + changes.get(ledger, 0), row["closed"], True))
            record.cause.counts[ledger] = record.cause.source

    def _posts(self, work: Work, record: Record, system: str, row: Row) -> list[Post]:
        """Return the list of what is posted in one batch with the record's accounts."""
        record.cause.system, record.cause.time, record.cause.correlation = system, work.clock.time(), row["correlation"]
        record.touch(())
        work.late[row_key := self._accounts.row_key(record)] = self._accounts.of(work, record)
        return work.posts.setdefault(row_key, [])

    # -- conflicts

    def _open_conflict(
        self, work: Work, record: Record, name: str, account: Account, hint: str = "", id: str = ""
    ) -> None:
        """A conflict's sides never change, so that a person decides about the amount that they have seen."""
        record.rows |= self._accounts.lapsed(work, account, "The difference has changed.")
        if not account.disputed:
            account.end_dispute()
            return
        row = self._log(work, record, name, "conflict", account.disputed, hint, id)
        account.conflict, row["incident"] = row["id"], bool(account.doubt and account.doubt.lost_until)

    def _review_conflict(self, work: Work, record: Record, name: str, account: Account) -> None:
        row, verdict = work.get(state.CLOSED_CONFLICTS + account.conflict), account.verdict
        has_lapsed = self._levels.has_lapsed(work, record, name, account)
        if row is None or row["status"] != "resolved" or verdict is None:
            if has_lapsed:
                reason = "The stock was counted since." if account.disputed else "The difference has gone."
                record.rows |= self._accounts.lapsed(work, account, reason)
                account.end_dispute()
            elif work.get(state.OPEN_CONFLICTS + account.conflict) is None:  # it has ended, and nobody has decided
                self._open_conflict(work, record, name, account)
            return
        account.end_dispute()
        verdict.outcome = "correct"
        verdict.time = account.caught_up_at = work.clock.time()
        theirs, ours = row["sides"][:2]
        if not row["winner"] and self._accounts.owns(row):
            self._count(work, record, name, row)
        elif row["winner"] == theirs["system"] and not has_lapsed:  # shops that share a conflict post one movement
            verdict.outcome = "adjust"
            self._adjust(work, record, name, theirs["value"] - ours["value"], verdict.at, RESOLUTION, row)

    # -- logs

    def _log(
        self, work: Work, record: Record, name: str, outcome: Outcome, amount: int, hint: str = "", id: str = ""
    ) -> Row:
        """Put a difference into the conflict log, or into the queue."""
        system, target = self._flow.system, self._levels.target(work, record, name)
        size = f"{abs(amount):,} {'higher' if amount > 0 else 'lower'}"
        cause = f"The level in {system} is {size} than its orders and the ledger explain. {hint}{CONSEQUENCES[outcome]}"
        row = level_conflicts.new_row(record, system, name, self._flow.fields[name], target, target + amount, cause, id)
        if outcome == "conflict":
            record.rows[state.OPEN_CONFLICTS + row["id"]] = row
        else:
            closed = level_conflicts.decided(row, by_system=outcome == "adjust")
            record.rows[state.CLOSED_CONFLICTS + row["id"]] = closed
        self._reports.append((outcome, row))
        return row

    def _report(self) -> None:
        """Call it once the verdicts are stored."""
        pipeline, entries = self._pipeline, []
        for outcome, row in self._reports:
            record, (theirs, ours) = f"{row['entity']}:{row['key']}", (side["value"] for side in row["sides"])
            advice = f" See: crdtsync hub conflicts show {row['id']}" if outcome == "conflict" else ""
            log.warning("%s: `%s` of %s: %s%s", self._flow.name, row["field"], record, row["cause"], advice)
            pipeline.stats.conflict(row["entity"], level_conflicts.KIND)
            pipeline.stats.count(self._flow.name, "out", COUNTED_AS[outcome])
            payload = codec.pack({"field": row["field"], "found": theirs, "expected": ours})
            kind = f"stock.{COUNTED_AS[outcome]}"
            entries.append(Entry("", kind, row["time"], "applied", "", row["correlation"], [record], payload))
        EventLog(pipeline.state).append(self._flow.system, pipeline.clock.time(), list(map(codec.pack, entries)), [])


def _hint(lasting: Lasting) -> str:
    if lasting.is_late:
        return "An order has arrived after its change of the level was judged. "
    return "" if lasting.uncounted else "A later count has superseded that. "
