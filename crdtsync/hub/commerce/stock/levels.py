"""Plans and confirms the stock levels of a two-way flow whose system sells by itself; see `account.py`."""

from __future__ import annotations

import math

from msgspec.structs import replace

from crdtsync.hub.commerce.stock.account import WRITES_MAX, Account
from crdtsync.hub.commerce.stock.accounts import Accounts, ByField, basis_of
from crdtsync.hub.commerce.stock.first_levels import FirstLevels
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.records.ledger_reads import (
    counted_at,
    found_at,
    has_difference_after,
    is_counted,
    level_at,
    level_of,
    movements_after,
)
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.doubted_counts import is_in_doubt
from crdtsync.hub.recovery.lost_time import RESTORED
from crdtsync.hub.rules.extension import Levels
from crdtsync.hub.store.links.edit import EXISTS, Snapshot
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.link import Link


class LevelWrites:
    """Only the flow's loop uses it."""

    def __init__(self, route: Route) -> None:
        self._route, self.accounts = route, Accounts(route)
        self._first_levels = FirstLevels(route, self.accounts)
        self.waiting: dict[str, float] = {}  # by key, since when a record has something to judge
        self.disputed: dict[str, list[str]] = {}  # by key, the ids of a record's open conflicts
        self.uncompared: set[str] = set()  # the keys of the records that are held since a restore or a failover
        self.taken_over_until = 0.0  # a level that has differed by then may have writes of a node that has failed

    def note(self, key: str, accounts: ByField) -> None:
        """Keep `waiting`, `disputed` and `uncompared` up to date."""
        self.waiting.pop(key, None)
        self.disputed.pop(key, None)
        self.uncompared.discard(key)
        for account in accounts.values():
            if account.doubt and account.doubt.lost_until and account.is_held:
                self.uncompared.add(key)
            if (since := account.waits_since) < self.waiting.get(key, math.inf):
                self.waiting[key] = since
            if account.conflict:
                self.disputed.setdefault(key, []).append(account.conflict)

    def plan(self, work: Work, record: Record, link: Link) -> Levels:
        if not self.accounts.are_kept:
            return {}
        accounts = self.accounts.follow(work, record)
        levels: Levels = {}
        has_lapsed = False
        for name, offer in self._route.offers.items() if record.merged.exists else ():
            if (target := offer.level_in(record.merged.values)) is None:
                if not link.exists and self._lacks_row_of_stock(record):
                    levels[name] = 0  # without a level, the shop would sell any number
                continue
            account = accounts.get(name)
            if account is not None and link.intent is None:
                self.compare(work, record, name, account)
            if account is not None and account.conflict and self.has_lapsed(work, record, name, account):
                has_lapsed = True
            if target <= 0 and self._may_have_goods(record, link, name):
                levels[name] = None
            elif account is not None and link.intent is None:
                is_due = target != account.expected and not (account.is_held or is_in_doubt(record, offer.ledgers))
                levels[name] = self._level(work, record, link, name, account) if is_due else None
        self.note(record.key, accounts)
        if has_lapsed:
            self.waiting[record.key] = 0
        return levels

    def _lacks_row_of_stock(self, record: Record) -> bool:
        """Whether that is why a record has no level.  A product that comes from a shop is untracked on purpose."""
        creation = record.merged.winners.get(EXISTS)
        return creation is not None and creation.system in self._route.traits.with_stock_table

    def _may_have_goods(self, record: Record, link: Link, name: str) -> bool:
        """Whether a level of 0 is no reason to stop a shop's sales.

        Nobody may have counted the location.  Or the 0 was only found, and the shop does not track the product.
        """
        ledgers = self._route.offers[name].ledgers
        is_untracked = link.exists and link.known.get(name) is None
        return not any(is_counted(record, each) for each in ledgers) or (is_untracked and found_at(record, ledgers) > 0)

    def compare(self, work: Work, record: Record, name: str, account: Account) -> None:
        """Bring an account up to date with the ledgers."""
        if self._route.offers[name].level_in(record.merged.values) is not None:
            self._first_levels.review(work, record, name, account)
        self._compare_with_lost_writes(work, record, name, account)
        self._follow_count(work, record, name, account)

    def _compare_with_lost_writes(self, work: Work, record: Record, name: str, account: Account) -> None:
        """Compare a level that differs with what the hub may have written there without knowing."""
        if not account.unexplained:
            return
        doubt, lost_until = account.doubt, max(work.state.rows.get(RESTORED, 0), self.taken_over_until)
        if 0 < account.differs_since <= lost_until and not (doubt and doubt.lost_until >= lost_until):
            doubt = account.add_doubt(0, work.clock.time())
            doubt.lost_until, doubt.stock = lost_until, None
        if doubt is None:
            return
        target, ledgers = self.target(work, record, name), self._route.offers[name].ledgers
        if doubt.lost_until:
            stock = sum(level_at(work, record, each, doubt.lost_until) for each in ledgers)
            if stock != doubt.stock:  # the hub has learned more of the lost time, and may have written that then
                doubt.stock = stock
                doubt.allow([*doubt.amounts, target - account.expected])
                self.accounts.save(work, record)
        if account.take_received(target):
            self.accounts.save(work, record)

    def target(self, work: Work, record: Record, name: str) -> int:
        """Return the level that the ledgers give the shop.  The merged record may lack an order of the account."""
        offer = self._route.offers[name]
        return offer.level(sum(level_of(work, record, each) for each in offer.ledgers))

    def _follow_count(self, work: Work, record: Record, name: str, account: Account) -> None:
        offer = self._route.offers[name]
        counted = max(map(record.merged.time_of, offer.ledgers))
        if (counted <= account.counted_at and not account.lacks_count) or offer.level_in(record.merged.values) is None:
            return
        ledgers = offer.ledgers if account.differences else ()
        received = sum(max(amount, 0) for each in ledgers for amount in movements_after(work, record, each, counted))
        before = replace(account)
        account.follow_count(self.target(work, record, name), counted, received)
        if account != before:
            self.accounts.save(work, record)

    def has_lapsed(self, work: Work, record: Record, name: str, account: Account) -> bool:
        """Return whether a disputed difference has gone, or a count has superseded it."""
        if account.is_first:
            return False
        counted = counted_at(work, record, self._route.offers[name].ledgers)
        return not account.disputed or account.verdict is None or account.verdict.at <= counted

    def _level(self, work: Work, record: Record, link: Link, name: str, account: Account) -> int | None:
        offer, written = self._route.offers[name], link.written.get(name)
        target = self.target(work, record, name)
        if written is not None and written.value == target != written.stored == account.level:
            return None  # the system has made another level of this one, and would do so again
        counted = counted_at(work, record, offer.ledgers) if account.unexplained else 0
        level = account.level_to_write(target, offer.least, counted)
        if level > max(account.level, target) and self.may_be_entered_twice(work, record, name, account):
            level = max(account.level, target)
        return None if level == account.level else level

    def may_be_entered_twice(self, work: Work, record: Record, name: str, account: Account) -> bool:
        """Whether staff may have typed into the shop what they have entered in a database's stock column too."""
        return has_difference_after(work, record, self._route.offers[name].ledgers, account.caught_up_at)

    def confirm(
        self, work: Work, record: Record, link: Link, intent: Intent, result: Result, after: Snapshot | None
    ) -> None:
        """Call it once the link has the answer.  `after` is the record as the answer has it."""
        if not self.accounts.are_kept or link.intent is not None:
            return
        accounts, now = self.accounts.of(work, record), work.clock.time()
        for name in self._route.offers.keys() & intent.values.keys():
            sent, known, found = intent.values[name], intent.known.get(name), (after or {}).get(name)
            if sent is None:  # `follow` ends the account once the system has no level
                continue
            if name in accounts and type(known) is int and not intent.creates:
                gained = None if found is None else found - known
                self._note_write(accounts[name], intent, result, sent - known, gained, now)
                accounts[name].basis = basis_of(record, link, name)
                if self._route.traits.overwrites_levels:
                    second = int((result.event and result.event.time) or now)
                    accounts[name].written_at = [*accounts[name].written_at[1 - WRITES_MAX :], second]
            elif intent.creates and type(sent) is int and _may_have_created(intent, result):
                account = accounts.setdefault(name, self.accounts.of_creation(record, link, name, sent))
                account.basis = basis_of(record, link, name)
                if type(found) is int and found != sent:  # by sales, or because the shop had the product already
                    account.add_doubt(found - sent, now)
            elif intent.creates:
                accounts.pop(name, None)
            elif result.status == "ok" and not intent.failed and found == sent:
                accounts[name] = self.accounts.of_written(record, link, name, sent, link.synced)
            self.accounts.save(work, record)
        self.note(record.key, self.accounts.follow(work, record))

    def _note_write(
        self, account: Account, intent: Intent, result: Result, change: int, found: int | None, now: float
    ) -> None:
        """`change` is what the write was to add to the level, and `found` what the level has gained by the answer."""
        # Without compare-and-set, only the read before a write can find it stale.
        is_unsent = result.status == "stale" and self._route.traits.overwrites_levels
        if result.status == "ok" or result.overtaken:
            account.note_written(change, now)
            if found is not None and found != change and not result.overtaken:  # the system's own form of the level
                account.add_doubt(found - change, now)
        elif found and len(intent.values) > 1 and not (intent.failed or is_unsent):  # a part may have been applied
            account.add_doubt(change, now)
        if intent.failed:  # even if the repeat was applied, since a sale may have restored the level that it compared
            account.add_doubt(change, now).is_of_write = True


def _may_have_created(intent: Intent, result: Result) -> bool:
    """A first attempt is stale if it finds the product.  One that was rejected may have created a part of it."""
    return result.status != "stale" or result.overtaken or intent.failed
