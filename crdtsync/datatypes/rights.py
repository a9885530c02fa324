"""Rebalancing of a bounded counter's rights between nodes. Requests are replicated rows, not messages.

A request is a system row whose tail is the counter's prefix and a node's name, with the payload [amount, since, until],
times in microseconds. A node that sees a request change runs `rebalance` on that counter:

- An amount above 0 is needed now. Such requests are served oldest first, with all that the giver has, so two nodes that
  each need more than half do not pass their rights back and forth.
- An amount of 0 only triggers proactive rebalancing: a node with more than an equal share tops up the reachable nodes
  that hold less than half a share. These rows are also the index of all bounded counters of a bucket.
- LEAVING means that the node wants no rights.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from crdtsync.datatypes import escrow, reservations
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.kernels import VALUES, row_dead
from crdtsync.rows import values
from crdtsync.rows.keys import SYSTEM, Place, check_name, parse
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import Txn, first_live, put_value, remove_below, rows_below, siblings

CODE = b"W"
HEAD = SYSTEM + CODE + bytes([VALUES])
LEAVING = -1
LINKED_MAX = 32  # up to this cluster size, the default topology is a full mesh
VALID_US = 30 * 1_000_000  # lifetime of a request that is not withdrawn; far above the usual clock skew


class Request(NamedTuple):
    """One node's request for rights to one counter."""

    amount: int = 0
    since: int = 0
    until: int = 0


def requests_of(txn: Txn, place: Place) -> dict[str, Request]:
    """Return the requests for a counter, by node name."""
    head = HEAD + place.prefix
    found = ((rowkey[len(head) :].decode(), siblings(image)) for rowkey, image in rows_below(txn, head))
    return {name: Request(*max(payloads)) for name, payloads in found if payloads}


def request(txn: Txn, place: Place, amount: int) -> None:
    """Write this node's request. A repeated request keeps its position in the queue."""
    now, stored = txn.now_us(), requests_of(txn, place).get(txn.node, Request())
    since = stored.since if stored.amount > 0 and stored.until > now else now
    put_value(txn, HEAD + place.prefix + txn.node.encode(), values.encode([amount, since, now + VALID_US]))


def register(txn: Txn, place: Place) -> None:
    """Add the counter to the index before an increment. Entries that predate a deletion are about to be removed."""
    if escrow.OWN not in escrow.Accounts.of(txn, place).live or not _is_indexed(txn, place):
        request(txn, place, 0)


def _is_indexed(txn: Txn, place: Place) -> bool:
    own = txn.get(HEAD + place.prefix + txn.node.encode())  # which is much quicker to find than any node's
    return (own is not None and not row_dead(own)) or first_live(txn, HEAD + place.prefix) is not None


def rebalance(txn: Txn, place: Place, members: Collection[str], reachable: Collection[str]) -> escrow.Accounts:
    """Transfer rights that other members need now or soon, and return the resulting accounts.

    `members` includes this node. Only `reachable` members receive rights that they did not request.
    """
    accounts, me, now = escrow.Accounts.of(txn, place), txn.node, txn.now_us()
    if accounts.live <= {escrow.TRANSFERS}:  # deleted; a transfer that raced with that must not keep the key alive
        remove_below(txn, place.prefix)
        remove_below(txn, HEAD + place.prefix)
        return escrow.Accounts((), 0)
    rights, requests = accounts.rights, requests_of(txn, place)

    def give(receiver: str, amount: int) -> None:
        if amount > 0:
            escrow.transfer(txn, place, me, receiver, amount)
            rights[me] -= amount
            rights[receiver] += amount

    def within_reach(requester: str) -> int:
        """Return how much `requester` can gather. A larger request must not drain nodes that could still spend."""
        if len(members) > LINKED_MAX:
            return accounts.value
        return min(accounts.value, sum(rights[name] for name in {me, requester, *reachable}))

    keep = 0
    for name, wanted in sorted(requests.items(), key=lambda item: (item[1].since, item[0])):
        if name in members and 0 < wanted.amount <= within_reach(name) and wanted.until > now:
            if name == me:
                keep = wanted.amount
            else:
                give(name, min(rights[me] - keep, wanted.amount - rights[name]))
    share = accounts.value // len(members)
    for name in sorted(reachable):
        if name != me and 2 * rights[name] < share and requests.get(name, Request()).amount != LEAVING:
            give(name, min(rights[me] - max(keep, share), share - rights[name]))
    return accounts


def runs_low(accounts: escrow.Accounts, node: str, members: Collection[str], reachable: Collection[str]) -> bool:
    """Return whether a request from `node` would make a reachable member top it up."""
    share, rights = accounts.value // len(members), accounts.rights
    return 2 * rights[node] < share and any(rights[name] > share for name in reachable)


def hand_over(txn: Txn, place: Place, receiver: str) -> None:
    """Release this node's open reservations, transfer all its rights to `receiver`, and decline further rights."""
    reservations.release_all(txn, place)
    mine = escrow.Accounts.of(txn, place).rights[txn.node]
    if mine > 0:
        escrow.transfer(txn, place, txn.node, receiver, mine)
    request(txn, place, LEAVING)


def value(rows: Sequence[Row], skip: int) -> list[str]:
    """Return the keys of the counters, for rescue files."""
    return sorted({parse(rowkey[len(HEAD) :]).name for rowkey, _ in rows})


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer or a file."""
    check_name(parse(tail[1:]).tail.decode(), "A node name")
    if tail[0] != VALUES or any(type(each) is not list or list(map(type, each)) != [int] * 3 for each in payloads):
        raise ValueError("malformed request for rights")


TYPE = TypeInfo("rights", CODE, (), value, value, "boundedcounter", system=True, check=check)
