"""Bugs injected into the extension types, records and expiry. The simulator must find each within a few seeds."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from crdtsync.datatypes import escrow, expiry, ledger, ranked, record, reservations
from crdtsync.devtools.sim import __main__ as program
from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.plan import Plan, basic, draw
from crdtsync.devtools.sim.stock import StockAudit
from crdtsync.replication.gc import GarbageCollector
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.sync.leftovers import Leftovers
from crdtsync.storage.txn import Txn

Patch = pytest.MonkeyPatch


def give_rights_and_keep_them(patch: Patch) -> None:
    def transfer(txn: Any, place: Any, giver: str, receiver: str, amount: int) -> None:
        escrow.book(txn, place, escrow.TRANSFERS, receiver, amount)

    patch.setattr(escrow, "transfer", transfer)


def give_too_many_rights(patch: Patch) -> None:
    transfer = escrow.transfer
    patch.setattr(escrow, "transfer", lambda *arguments: transfer(*arguments[:-1], 4 * arguments[-1]))


def oversell_unnoticed_by_each_node(patch: Patch) -> None:
    """Disable the per-node audit, so that only the total of acknowledged sales can reveal the bug."""
    give_rights_and_keep_them(patch)
    patch.setattr(StockAudit, "check", lambda *arguments: None)


def publish_before_the_sync(patch: Patch) -> None:
    patch.setattr(Txn, "sync_before_publishing", lambda self: None)


def release_without_giving_back(patch: Patch) -> None:
    end, book = reservations._end, escrow.book

    def buggy_end(*arguments: Any) -> None:
        with patch.context() as inner:
            inner.setattr(escrow, "book", lambda *given: None if given[2] == escrow.OWN else book(*given))
            end(*arguments)

    patch.setattr(reservations, "_end", buggy_end)


def stamp_expiry_by_the_wall_clock(patch: Patch) -> None:
    compiled = expiry.ExpiryTxn
    patch.setattr(expiry, "ExpiryTxn", lambda txn, writing: compiled(txn, writing=True))


def expire_by_the_earliest_deadline(patch: Patch) -> None:
    patch.setattr(expiry.Deadline, "__gt__", expiry.Deadline.__lt__)


def remove_at_the_deadline(patch: Patch) -> None:
    holders_of = GarbageCollector.holders_of
    patch.setattr(GarbageCollector, "holders_of", lambda *given: holders_of(*given)._replace(is_alone=True))


def keep_leftovers_in_a_snapshot(patch: Patch) -> None:
    patch.setattr(Leftovers, "before_snapshot", lambda *arguments: None)


def keep_leftovers_on_edge_nodes(patch: Patch) -> None:
    are_possible = Leftovers.are_possible
    patch.setattr(Leftovers, "are_possible", lambda it, held: are_possible(it, held) and not it._core.config.is_edge)


def forget_deadlines_at_a_restart(patch: Patch) -> None:
    patch.setattr(Bucket, "load_indexes", lambda self: None)


def keep_a_summary_after_an_earlier_count(patch: Patch) -> None:
    apply = ledger.Total.apply
    patch.setattr(ledger.Total, "apply", lambda *arguments: apply(*arguments) or True)


def let_the_last_write_win(patch: Patch) -> None:
    def offer(self: Any, txn: Any, place: Any, rank: Any, payload: bytes) -> None:
        ranked.put_value(txn, place.prefix + ranked.TAIL, payload)

    patch.setattr(ranked.Ranked, "_offer", offer)


def rewrite_unchanged_fields(patch: Patch) -> None:
    patch.setattr(record, "row_latest", lambda image: (0, 0, 0, None, 0))


def mostly_extended(seed: int) -> Plan:
    return msgspec.structs.replace(draw(seed), extended=0.8)


def many_snapshots(seed: int) -> Plan:
    return msgspec.structs.replace(mostly_extended(seed), long_transfers=True)


def with_edge_nodes(seed: int) -> Plan:
    return msgspec.structs.replace(draw(seed, ["edges"]), extended=0.8)


def many_power_cuts(seed: int) -> Plan:
    """Return a plan with fast messages, frequent power cuts and no fault that would excuse an overdraft."""
    plan = mostly_extended(seed)
    plan.weather, plan.rates = type(plan.weather)(delay=(0.0005, 0.003)), {"power": 10 / plan.duration}
    return plan


BUGS: tuple[Any, ...] = (
    (give_rights_and_keep_them, draw, 5, "stock: .* its increments and sales leave"),
    (give_too_many_rights, draw, 5, "stock: overdrawn"),
    pytest.param(oversell_unnoticed_by_each_node, mostly_extended, 100, "stock: oversold", marks=pytest.mark.long),
    pytest.param(publish_before_the_sync, many_power_cuts, 200, "stock: (overdrawn|ended)", marks=pytest.mark.long),
    (release_without_giving_back, draw, 10, "stock: .* its increments and sales leave"),
    (stamp_expiry_by_the_wall_clock, draw, 10, "expiry: .* beats writes"),
    pytest.param(
        expire_by_the_earliest_deadline,
        mostly_extended,
        30,
        "expiry: .* (before its deadline|lost its deadline)",
        marks=pytest.mark.long,
    ),
    (remove_at_the_deadline, draw, 15, "expiry: .* had renewed in time"),
    pytest.param(keep_leftovers_in_a_snapshot, many_snapshots, 20, "expiry: .* has ended", marks=pytest.mark.long),
    pytest.param(keep_leftovers_on_edge_nodes, with_edge_nodes, 20, "expiry: .* has ended", marks=pytest.mark.long),
    (forget_deadlines_at_a_restart, many_power_cuts, 10, "index: .* deadlines"),
    (keep_a_summary_after_an_earlier_count, mostly_extended, 20, "index: .* ledger"),
    (let_the_last_write_win, draw, 3, "operation: .*register.set"),
    (rewrite_unchanged_fields, mostly_extended, 10, "operation: map.update"),
)


@pytest.mark.parametrize(("plant", "planner", "within", "finding"), BUGS)
def test_a_planted_bug_is_found(
    monkeypatch: Patch, plant: Callable[[Patch], None], planner: Callable[[int], Plan], within: int, finding: str
) -> None:
    plant(monkeypatch)
    for seed in range(within):
        verdict = run(seed, plan=planner(seed))
        if not verdict.ok:
            assert re.match(finding, verdict.problem), verdict.summary()
            return
    pytest.fail(f"{within} seeds did not find the bug")


def test_the_basic_option_leaves_the_extended_workload_out(capsys: pytest.CaptureFixture[str]) -> None:
    assert program.main(["--seed", "2", "--basic", "--trace"]) == 0
    trace = capsys.readouterr().out
    assert run(2, plan=basic(2)).trace_hash in trace and "boundedcounter" not in trace


@pytest.mark.long
@pytest.mark.parametrize("seed", [9_000_008, 47_310_090, 47_310_121])
def test_seeds_that_found_faults_in_expiry(seed: int) -> None:
    verdict = run(seed)
    assert verdict.ok, verdict.summary()
