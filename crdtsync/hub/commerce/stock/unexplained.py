"""Judges the differences of a system's stock levels that its orders have not explained in time.

A difference is judged after a poll that began at least the connector's `lag` after it was seen, and with a level that
was read after that poll.  Nothing here writes to the system: a correction only makes the amount due.
"""

from __future__ import annotations

import logging
from typing import Any

from crdtsync.hub.commerce.stock.account import Account, Lasting, Outcome, Verdict
from crdtsync.hub.commerce.stock.accounts import all_accounts, lapsed_conflict
from crdtsync.hub.commerce.stock.levels import LevelWrites
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.offers import allocate
from crdtsync.hub.records.ledger_reads import counted_at, level_of
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Post, Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.restores import is_before_recovery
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
    "lost write": "The hub may have written that itself, before its node failed or its state was restored. ",
}

Row = dict[str, Any]


class Judge:
    """For one two-way flow.  Only the flow's loop uses it, between batches."""

    def __init__(self, pipeline: Pipeline, route: Route, levels: LevelWrites, source: Source) -> None:
        self._pipeline, self._route, self._flow, self._source = pipeline, route, route.flow, source
        self._levels, self._accounts = levels, levels.accounts
        chosen = {route.flow.unexplained, route.reading.flow.unexplained} - {"correct"}
        self._policy: Outcome = chosen.pop() if chosen else "correct"
        has_failed = heartbeats.has_failed_holder(pipeline.state, pipeline.config.systems[route.flow.system])
        self._unsure_until = pipeline.clock.time() + TAKEOVER_SECONDS if has_failed else 0
        self._has_loaded = False
        self._reports: list[tuple[Outcome, Row]] = []  # of the unit of work at hand

    def run(self, connector: Connector) -> bool:
        """Judge what has waited long enough, and carry out people's decisions.  Returns whether more is due."""
        if not self._has_loaded:
            for key, accounts in all_accounts(self._pipeline.state, self._flow.entity, self._route.link_prefix):
                self._levels.note(key, accounts)
            self._has_loaded = True
        waiting = self._levels.waiting
        if not (waiting or self._levels.disputed):
            return False
        until = self._source.orders_read_until(self._flow)
        if waiting and (later := [since for since in waiting.values() if since > until]):
            self._source.read_orders_until(self._flow, min(later))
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
                for name, account in accounts.items():
                    if account.conflict:
                        self._review_conflict(work, record, name, account)
                    self._judge_account(work, record, name, account, until)
                self._accounts.save(work, record)
        for key, accounts in judged.items():
            self._levels.note(key, accounts)
        self._report()

    # -- one level

    def _judge_account(self, work: Work, record: Record, name: str, account: Account, until: float) -> None:
        offer = self._route.offers[name]
        lasting = account.take_lasting(until, counted_at(work, record, offer.ledgers), work.clock.time())
        if lasting is None or offer.level_in(record.merged.values) is None:
            return
        question = self._question(account, lasting)
        outcome: Outcome = "conflict" if question else self._outcome(account, lasting)
        target = self._target(work, record, name)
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

    def _question(self, account: Account, lasting: Lasting) -> str:
        """Why a person has to decide whatever the flow says, if so.  The hub's own doing must not be booked."""
        reason = "" if lasting.is_late else account.suspicion_about(lasting)
        if reason != "unknown order" and (lasting.is_late or self._outcome(account, lasting) != "adjust"):
            return ""
        is_unsure = lasting.since < self._unsure_until or is_before_recovery(self._pipeline.state.rows, lasting.since)
        return QUESTIONS.get(reason or ("lost write" if is_unsure else ""), "")

    def _outcome(self, account: Account, lasting: Lasting) -> Outcome:
        if lasting.is_late and account.verdict is not None:
            return account.verdict.outcome  # which takes that verdict back
        return "correct" if lasting.is_doubtful and self._policy == "adjust" else self._policy

    def _target(self, work: Work, record: Record, name: str) -> int:
        offer = self._route.offers[name]
        return offer.level(sum(level_of(work, record, each) for each in offer.ledgers))

    def _adjust(self, work: Work, record: Record, name: str, amount: int, at: float, system: str, row: Row) -> None:
        """Post a movement, in one batch with the account.  Goods that appear go to the first location."""
        ledgers, row_key = self._route.offers[name].ledgers, self._accounts.row_key(record)
        amounts = {ledgers[0]: amount}
        if amount < 0:
            taken = allocate(-amount, {each: level_of(work, record, each) for each in ledgers})
            amounts = {each: -units for each, units in taken.items()}
        record.cause.system = system
        record.cause.time = work.clock.time()
        record.cause.correlation = row["correlation"]
        record.touch(())
        at = max(at, counted_at(work, record, ledgers) + AFTER_COUNT)
        for ledger, part in amounts.items():
            work.posts.setdefault(row_key, []).append(Post(record.name, ledger, f"adjustment-{row['id']}", part, at))
            record.note_movement(ledger, part, at)
        work.late[row_key] = self._accounts.of(work, record)

    # -- conflicts

    def _open_conflict(self, work: Work, record: Record, name: str, account: Account, hint: str = "") -> None:
        """A conflict's sides never change, so that a person decides about the amount that they have seen."""
        if account.conflict:
            record.rows |= lapsed_conflict(work, account.conflict, "The difference has changed.")
        row = self._log(work, record, name, "conflict", account.disputed, hint) if account.disputed else {"id": ""}
        account.conflict = row["id"]

    def _review_conflict(self, work: Work, record: Record, name: str, account: Account) -> None:
        if work.get(state.OPEN_CONFLICTS + account.conflict) is not None:
            if self._levels.has_lapsed(work, record, name, account):
                reason = "The stock was counted since." if account.disputed else "The difference has gone."
                record.rows |= lapsed_conflict(work, account.conflict, reason)
                account.end_dispute()
            return
        row, verdict = work.get(state.CLOSED_CONFLICTS + account.conflict), account.verdict
        if row is None or row["status"] != "resolved" or verdict is None:  # it was removed, and nobody has decided
            self._open_conflict(work, record, name, account)
            return
        has_lapsed, amount = self._levels.has_lapsed(work, record, name, account), account.end_dispute()
        verdict.outcome, verdict.time = "correct", work.clock.time()
        if row["winner"] == self._flow.system and not has_lapsed:
            verdict.outcome = "adjust"
            self._adjust(work, record, name, amount, verdict.at, RESOLUTION, row)
        elif not row["winner"]:
            offer = self._route.offers[name]
            stock = sum(level_of(work, record, each) for each in offer.ledgers)
            if change := row["value"] + offer.margin * (row["value"] > 0) - stock:
                self._adjust(work, record, name, change, row["closed"], RESOLUTION, row)

    # -- logs

    def _log(
        self, work: Work, record: Record, name: str, outcome: Outcome, amount: int, hint: str = "", id: str = ""
    ) -> Row:
        """Put a difference into the conflict log, or into the queue."""
        system, target = self._flow.system, self._target(work, record, name)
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
    if lasting.is_doubtful:
        return "A write without an answer, or an order from just before the hub watched the level, may be the cause. "
    return "" if lasting.uncounted else "A later count has superseded that. "
