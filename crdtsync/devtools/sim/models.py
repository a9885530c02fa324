"""Reference models, in plain Python, of what each extended operation must do at its own replica.

`checkers` verifies that rows converge to the meaning of their events. These models verify that an operation wrote the
right events: they compare an object's logical state before and after it, inside the transaction.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Collection, Iterable
from copy import deepcopy
from datetime import timedelta
from decimal import Decimal
from typing import Any, cast

from crdtsync import kernels
from crdtsync.clocks.hybrid import ms_of_stamp
from crdtsync.datatypes import bounded, decimalcounter, expiry, ledger, lwwregister, pncounter, ranked, sortedset
from crdtsync.datatypes.escrow import Accounts
from crdtsync.datatypes.registry import DELETE, TYPES
from crdtsync.devtools.sim.history import Change
from crdtsync.devtools.sim.settings import CLUSTER
from crdtsync.devtools.sim.workload import RecordingTxn
from crdtsync.devtools.sim.world import Violation
from crdtsync.errors import Insufficient
from crdtsync.handles.base import Backend
from crdtsync.handles.records import record_operations
from crdtsync.rows import times, values
from crdtsync.rows.keys import SYSTEM, Place
from crdtsync.rows.txn import ARGUMENTS, VALUE, Txn, Verb, first_live, rows_below, siblings

Model = Callable[[Txn, Any, Any], Any]  # (transaction, state before, decoded argument) -> state after


def execute(verb: Verb, txn: RecordingTxn, place: Place, argument: Any) -> None:
    """Run an operation as a node does and compare the outcome with its model.

    Raises Violation on a mismatch. The operation's own errors propagate.
    """
    if verb is expiry.EXPIRE:
        _expire(txn, place, argument)
        return
    settle(txn, place, verb)
    model, before = MODELS.get(verb), state_of(txn, place)
    given = _decoded(verb, argument)
    try:
        result = _run(verb, txn, place, argument)
    except Insufficient:
        amount = given if verb is bounded.DECREMENT else given[1]
        _require(not _covered(txn, state_of(txn, place), amount), verb, "was refused although the node has the rights")
        raise
    after = state_of(txn, place)
    if model is not None:
        expected = model(txn, before, given)
        _require(after == expected, verb, f"with {given!r} should turn {before!r} into {expected!r}, not {after!r}")
    if verb is lwwregister.COMPARE_AND_SET:
        _require(result is (before == given[0]), verb, f"with {given!r} returned {result} for {before!r}")
    elif verb is pncounter.ADD_AND_GET:
        _require(result == after, verb, f"returned {result} for {after}")
    elif verb is DELETE:
        _require(first_live(txn, place.prefix) is None, verb, "left rows behind")


def _run(verb: Verb, txn: Txn, place: Place, argument: Any) -> Any:
    if first_live(txn, expiry.HEAD + place.name.encode() + b"\0") is None:
        return verb.run(txn, place, argument)
    return expiry.run(verb, txn, place, argument)


def _decoded(verb: Verb, argument: Any) -> Any:
    if verb.takes == ARGUMENTS:
        return [values.load(payload) for payload in argument]
    return values.load(argument) if verb.takes == VALUE else argument


def _require(holds: bool, verb: Verb, otherwise: str) -> None:
    if not holds:
        raise Violation(f"operation: {verb.name} {otherwise}")


def state_of(txn: Txn, place: Place) -> Any:
    """Return the logical state of an object, or None for a key or field without a type."""
    if not place.code:
        return None
    info, rows, skip = TYPES[place.code], list(rows_below(txn, place.prefix)), len(place.prefix)
    if place.code == bounded.CODE:
        return {name: held for name, held in Accounts(rows, skip).rights.items() if held}
    if place.code == ledger.CODE:
        return {entry.pop("id", None): entry for entry in ledger.dump(rows, skip)}  # the count is under None
    if place.code == sortedset.CODE:
        return dict(info.value(rows, skip))
    return (info.dump or info.value)(rows, skip)


# ---- ranked registers: the state is [] or [{"value": ..., "rank": ...}]


def _set_ranked(txn: Txn, before: Any, given: Any) -> Any:
    value, rank = given
    return before if before and before[0]["rank"] > rank else [{"value": value, "rank": rank}]


def _set_first(txn: Txn, before: Any, given: Any) -> Any:
    value, at = given
    if before and (at is None or before[0]["rank"] <= at):
        return before
    return [{"value": value, "rank": at or times.datetime_of(txn.now_us())}]


def _keep(best: Callable[[list[int]], int]) -> Model:
    return lambda txn, before, value: [{"value": best([value, *(entry["value"] for entry in before)])}]


# ---- ledgers: the state is {id: {"amount": ..., "at": ...}, None: {"level": ..., "at": ...}}


def _default_time(txn: Txn, state: Any) -> Any:
    now = times.datetime_of(txn.now_us())
    return max(now, state[None]["at"] + timedelta(microseconds=1)) if None in state else now


def _post(txn: Txn, before: Any, given: Any) -> Any:
    id, amount, at = given
    at = at or (before[id]["at"] if id in before else _default_time(txn, before))
    return before | {id: {"amount": amount, "at": at}}


def _count(txn: Txn, before: Any, given: Any) -> Any:
    now, skew = times.datetime_of(txn.now_us()), timedelta(microseconds=ledger.SKEW_MAX)
    # The workload gives no future times, so every count on a member replaces a misdated one.
    is_misdated = None in before and before[None]["at"] > now + skew and not txn.is_edge
    at = given[1] or (now if is_misdated else _default_time(txn, before))
    count = {"level": given[0], "at": at}
    if None in before and not is_misdated and (before[None]["at"] > at or before[None] == count):
        return before
    is_present = abs(at - now) <= skew and not txn.is_edge
    ahead = {id: entry for id, entry in before.items() if entry["at"] > now + skew and (is_present or is_misdated)}
    return before | {id: entry | {"at": at if is_present else now} for id, entry in ahead.items()} | {None: count}


def _fold(txn: Txn, before: Any, given: Any) -> Any:
    if None not in before or before[None]["at"] > times.datetime_of(txn.now_us() + ledger.SKEW_MAX):
        return before
    until = min(given[0], before[None]["at"])
    return {id: entry for id, entry in before.items() if id is None or entry["at"] > until}


# ---- bounded counters: the state is {node name: rights}. stock.py checks reservations and transfers.


def _covered(txn: Txn, rights: dict[str, int], amount: int) -> bool:
    return amount <= min(rights.get(txn.node, 0), sum(rights.values()))


def _increment(txn: Txn, before: Any, amount: int) -> Any:
    return {name: held for name, held in (before | {txn.node: before.get(txn.node, 0) + amount}).items() if held}


def _decrement(txn: Txn, before: Any, amount: int) -> Any:
    return _increment(txn, before, -amount) if _covered(txn, before, amount) else "a refusal"


MODELS: dict[Verb, Model] = {
    ranked.RANKED.set: _set_ranked,
    ranked.RANKED.set_with_ttl: lambda txn, before, given: _set_ranked(txn, before, given[:2]),
    ranked.FWW.set: _set_first,
    ranked.MAX.set: _keep(max),
    ranked.MIN.set: _keep(min),
    **{form.clear: lambda txn, before, _: [] for form in (ranked.RANKED, ranked.FWW, ranked.MAX, ranked.MIN)},
    ledger.POST: _post,
    ledger.COUNT: _count,
    ledger.FOLD: _fold,
    ledger.LOAD: lambda txn, before, entries: before | {entry.pop("id"): entry for entry in deepcopy(entries)},
    bounded.INCREMENT: _increment,
    bounded.DECREMENT: _decrement,
    decimalcounter.ADD: lambda txn, before, amount: [sum(before) + Decimal(str(amount))],
    sortedset.ADD: lambda txn, before, given: before | {given[0]: given[1]},
    sortedset.INCREMENT: lambda txn, before, given: before | {given[0]: before.get(given[0], 0) + given[1]},
    sortedset.DISCARD: lambda txn, before, gone: {member: score for member, score in before.items() if member != gone},
    lwwregister.SET: lambda txn, before, value: value,
    lwwregister.COMPARE_AND_SET: lambda txn, before, given: given[1] if before == given[0] else before,
    pncounter.ADD_AND_GET: lambda txn, before, step: before + step,
    expiry.EXPIRE: lambda txn, before, _: before,
}


# ---- records


def update(txn: RecordingTxn, place: Place, record: dict[str, Any]) -> None:
    """Run `map.update` and check that it merges the record into the map, and writes no value if nothing changes."""
    operations = record_operations(cast(Backend, CLUSTER), place, record)  # it only reads the limits
    for _, field, _ in operations:
        settle(txn, field)
    before, first = state_of(txn, place), len(txn.changes)
    for verb, field, argument in operations:
        _run(verb, txn, field, argument)
    after, expected = state_of(txn, place), _merged(before, record)
    if after != expected:
        raise Violation(f"operation: map.update({record!r}) should turn {before!r} into {expected!r}, not {after!r}")
    if after == before and not all(kernels.row_dead(image) for _, _, image in _data_changes(txn, first)):
        raise Violation(f"operation: map.update with {record!r} rewrote an unchanged field")


def _merged(before: dict[str, Any], record: dict[str, Any]) -> dict[str, Any]:
    merged = before | record
    for name, value in record.items():
        held = before.get(name)
        if isinstance(value, dict) and isinstance(held, dict):
            nested = held.get("map", held)  # after concurrent writes, a map and a register share the field
            merged[name] = _merged(nested, value) if value else held
    return merged


# ---- expiry


def _deadline(txn: Txn, scope: bytes) -> int | None:
    """Return the deadline of the latest write, or None if the scope's register now holds another write."""
    stamp, at, _, checksum = max(siblings(txn.get(expiry.HEAD + scope)), default=(0, None, "", -1))
    image = txn.get(scope + lwwregister.CODE)
    written, _, _, payload, original = (0, 0, 0, None, 0) if image is None else kernels.row_latest(image)
    applies = payload is None or (zlib.crc32(payload), original or written) == (checksum, stamp)
    return at if applies and at != expiry.NEVER else None


def _is_due(txn: Txn, scope: bytes) -> bool:
    at = _deadline(txn, scope)
    return at is not None and at <= txn.now_us()


def _expire(txn: RecordingTxn, place: Place, argument: bytes) -> None:
    """Set a deadline. That changes no data, and nothing at all in a key that is absent or hidden."""
    scope, seconds, first = expiry.scope_of(place), values.load(argument), len(txn.changes)
    live = [rowkey for rowkey, image in rows_below(txn, scope) if not kernels.row_dead(image)]
    exists = not all(any(_is_due(txn, each) for each in expiry.scopes_around(rowkey)) for rowkey in live)
    expected = _deadline(txn, scope)
    if exists:
        expected = None if seconds is None else txn.now_us() + round(seconds * 1e6)
    expiry.settle(txn, place, expiry.EXPIRE)
    _require(_run(expiry.EXPIRE, txn, place, argument) is exists, expiry.EXPIRE, f"did not return {exists}")
    _require(_deadline(txn, scope) == expected, expiry.EXPIRE, f"set {_deadline(txn, scope)} instead of {expected}")
    _require(not _data_changes(txn, first), expiry.EXPIRE, "changed data")


def settle(txn: RecordingTxn, place: Place, verb: Verb | None = None) -> None:
    """Remove what has expired around a place, as a node does before every write except a removal."""
    scopes = [] if verb in expiry.REMOVALS else expiry.scopes_around(place.prefix)
    due, first = [scope for scope in scopes if _is_due(txn, scope)], len(txn.changes)
    expiry.settle(txn, place, verb)
    for scope in due:
        if first_live(txn, scope) is not None or _deadline(txn, scope) is not None:
            raise Violation(f"expiry: {scope!r} is past its deadline and was not removed")
    _check_removals(txn, due, first)


def due_among(txn: Txn, scopes: Iterable[bytes]) -> dict[bytes, int]:
    """Return the scopes that have expired, with their deadlines."""
    return {scope: cast(int, _deadline(txn, scope)) for scope in scopes if _is_due(txn, scope)}


def check_sweep(txn: RecordingTxn, due: Collection[bytes]) -> None:
    """Check a step of the sweeper: it has removed only expired rows, and a deadline only with all its rows."""
    for scope in due:
        if not siblings(txn.get(expiry.HEAD + scope)) and first_live(txn, scope) is not None:
            raise Violation(f"expiry: {scope!r} has lost its deadline and kept rows")
    _check_removals(txn, due, 0)


def _check_removals(txn: RecordingTxn, due: Collection[bytes], first: int) -> None:
    """Check that expiry removed only what was due, and that its removals lose to writes of a later millisecond."""
    for rowkey, before, after in _data_changes(txn, first):
        if before is None or not rowkey.startswith(tuple(due)):
            raise Violation(f"expiry: {rowkey!r} was removed before its deadline")
        if kernels.row_kind(after) == kernels.LATEST:
            written, removed = (ms_of_stamp(kernels.row_latest(image)[0]) for image in (before, after))
            if removed > written:
                raise Violation(f"expiry: the removal of {rowkey!r} beats writes up to {removed - written} ms later")


def _data_changes(txn: RecordingTxn, first: int) -> list[Change]:
    return [change for change in txn.changes[first:] if not change[0].startswith(SYSTEM)]
