"""The format of the audit log, and its verification.

Each node writes two chains: `actions` for what people do, and `traffic` for denials and data writes, so that a flood of
those cannot push the others out. An entry holds its position in the chain and the hash of the entry before it. The
audit bucket has these keys, where CHAIN is a digest of the node's name and the chain's kind:

    entries/CHAIN/POSITION/HASH   register: an entry as JSON; POSITION descends, so the newest entry is first
    heads/CHAIN                   register: the chain's Head
    trimmed/CHAIN                 OR-Set: its greatest element is the last position removed by retention
    begun/CHAIN/RUN/NUMBER        register: the entry of an action that is under way; RUN is random for each start
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec

if TYPE_CHECKING:
    from crdtsync.node.bucket import Bucket

ACTIONS, TRAFFIC = "actions", "traffic"
ENTRIES, HEADS, TRIMMED, BEGUN = "entries/", "heads/", "trimmed/", "begun/"
SEQ_MAX = 16**12 - 1
PROBLEMS_MAX = 20  # reported for one chain
T = TypeVar("T")


class Entry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Who did what on what, and the outcome."""

    time: str  # ISO 8601 in UTC, by the node's clock
    node: str
    user: str
    via: str  # how the user was authenticated: "certificate", "token ID", "node", "socket" or "none"
    address: str
    action: str
    target: str
    outcome: str  # "ok", "denied", "failed" or "requested"
    detail: str = ""
    count: int = 1  # above 1: the number of similar events that this entry stands for
    chain: str = ACTIONS
    seq: int = 0
    previous: str = ""
    hash: str = ""

    def digest(self) -> str:
        """Return the SHA-256 of the entry's JSON with an empty `hash`."""
        return hashlib.sha256(msgspec.json.encode(msgspec.structs.replace(self, hash=""))).hexdigest()


class Head(msgspec.Struct, frozen=True):
    """The last entry of a chain."""

    node: str
    chain: str
    seq: int = 0
    hash: str = ""


def chain_id(node: str, chain: str) -> str:
    """Return the part of a key that names a chain."""
    return hashlib.sha256(f"{chain}/{node}".encode()).hexdigest()[:16]


def position_key(chain: str, seq: int) -> str:
    """Return the key prefix of the entries at a position of the chain with this id."""
    return f"{ENTRIES}{chain}/{SEQ_MAX - seq:012x}/"


def key_of(entry: Entry) -> str:
    """Return an entry's key. It includes the hash, so that a node that reuses a position overwrites nothing."""
    return position_key(chain_id(entry.node, entry.chain), entry.seq) + entry.hash[:8]


def decode(value: Any, kind: type[T]) -> T | None:
    """Decode a stored entry or head. Return None if it is malformed."""
    try:
        return msgspec.json.decode(value, type=kind)
    except (ValueError, TypeError):
        return None


def chain_ids(bucket: Bucket) -> list[str]:
    """Return the ids of all chains that have an entry, a head or a trimmed part."""
    found = {key.partition("/")[2] for prefix in (HEADS, TRIMMED) for key in bucket.keys(prefix)}
    after = b""
    while name := next(bucket.names(ENTRIES.encode(), after), None):
        chain = name.split(b"/")[1]
        found.add(chain.decode())
        after = max(name + b"\1", ENTRIES.encode() + chain + b"/\xff")
    return sorted(found)


def stored(bucket: Bucket, chain: str) -> Iterator[tuple[str, Entry | None]]:
    """Yield (key, entry) of a chain, newest first. The entry is None if it is malformed."""
    return ((item.key, decode(item.value, Entry)) for item in bucket.items(f"{ENTRIES}{chain}/"))


def head_of(bucket: Bucket, chain: str) -> Head | None:
    """Return a chain's head, or None if it is missing or malformed."""
    return decode(bucket.lwwregister(HEADS + chain).value, Head)


def trimmed_through(bucket: Bucket, chain: str) -> int:
    """Return the last position that retention has removed from a chain, or 0."""
    return max((seq for seq in bucket.orset(TRIMMED + chain).value if type(seq) is int), default=0)


def verify(bucket: Bucket, anchors: Iterable[Head] = ()) -> list[dict[str, Any]]:
    """Check every chain. Return node, chain, first, seq, hash, entries, problems and notes for each.

    `anchors` are heads from an earlier result, which the chains must still contain.
    """
    expected = defaultdict(list)
    for anchor in anchors:
        expected[chain_id(anchor.node, anchor.chain)].append(anchor)
    reports = [_verify(bucket, chain, expected[chain]) for chain in {*chain_ids(bucket), *expected}]
    return sorted(reports, key=lambda report: (report["node"], report["chain"]))


def _verify(bucket: Bucket, chain: str, anchors: list[Head]) -> dict[str, Any]:
    # The chain may grow and be trimmed meanwhile, so the head is read before the entries and the start after them.
    head = head_of(bucket, chain)
    named: Head | Entry | None = head or next(iter(anchors), None)
    links: dict[int, dict[str, str]] = defaultdict(dict)  # position -> hash -> previous hash
    problems, notes = [], []
    for key, entry in stored(bucket, chain):
        if entry is None:
            problems.append(f"{key} is not an audit entry.")
            continue
        if entry.digest() != entry.hash or key_of(entry) != key:
            problems.append(f"Entry {entry.seq} was changed.")
        links[entry.seq][entry.hash] = entry.previous
        named = named or entry
    start = trimmed_through(bucket, chain)
    positions = sorted(seq for seq in links if seq > start)
    last = start
    for seq in positions:
        if seq > last + 1:
            problems.append(f"{_entries(last + 1, seq - 1)} missing.")
        elif last > start and not set(links[seq].values()) <= set(links[last]):
            problems.append(f"Entry {seq} does not follow from entry {last}: one of them was replaced.")
        if len(links[seq]) > 1 and len(links.get(last, ())) < 2:
            notes.append(f"The chain forks at entry {seq}, as it does when a node restarts without its last writes.")
        last = seq
    if head is None and positions and head_of(bucket, chain) is None:
        problems.append("The record of the chain's last entry is missing.")
    ends = [*anchors, head] if head else anchors
    if (end := max((each.seq for each in ends), default=0)) > last:
        problems.append(f"The chain is truncated: {_entries(last + 1, end).lower()} missing.")
    rewritten = {each.seq for each in ends if each.seq in links and each.hash not in links[each.seq]}
    problems += [f"Entry {seq} is not the one that was recorded: the chain was rewritten." for seq in sorted(rewritten)]
    if any(anchor.seq <= start for anchor in anchors):
        notes.append(f"An anchor cannot be checked, because retention has removed the entries up to {start}.")
    more = [f"{len(problems) - PROBLEMS_MAX:,} more problems."] if len(problems) > PROBLEMS_MAX else []
    return {
        "node": named.node if named else chain, "chain": named.chain if named else "", "first": start + 1,
        "seq": head.seq if head else last, "hash": head.hash if head else "",
        "entries": sum(len(links[seq]) for seq in positions), "problems": problems[:PROBLEMS_MAX] + more,
        "notes": notes[:PROBLEMS_MAX],
    }  # fmt: skip


def _entries(first: int, last: int) -> str:
    return f"Entry {first} is" if first == last else f"Entries {first} to {last} are"
