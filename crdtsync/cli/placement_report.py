"""Formats the placement and the edge nodes in `status()`, for `crdtsync status` and `crdtsync buckets`."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from crdtsync.cli.output import table
from crdtsync.cli.units import duration, size
from crdtsync.daemon.escape import safe

Status = Mapping[str, Any]
EDGES_SHOWN = 20  # edge nodes in the table, offline ones first; --output json has all


def _listed(names: Iterable[str]) -> str:
    return ", ".join(map(safe, names)) or "-"


def overview(status: Status) -> Iterator[str]:
    """Yield the report of `crdtsync buckets show`."""
    yield from members(status)
    if patterns := status["placement"]["patterns"]:
        yield ""
        yield from table([[safe(name), _listed(holders)] for name, holders in patterns.items()], ("pattern", "holders"))
    if found := list(warnings(status)):
        yield ""
        yield from (safe(f"! {line}") for line in found)


def members(status: Status) -> Iterator[str]:
    """Yield a table of the buckets of each member."""
    placement = status["placement"]
    holdings = placement["members"] | {status["node"]: placement["own"]}
    rows = [
        [safe(name), *(_listed(holding[field]) for field in ("buckets", "loading", "dropping"))]
        for name, holding in sorted(holdings.items())
    ]
    yield from table(rows, ("node", "buckets", "loading", "dropping"))


def edges(status: Status) -> Iterator[str]:
    """Yield a summary and a table of the edge nodes that have a lease on this node."""
    named = (edge | {"name": name} for name, edge in status["edges"]["nodes"].items())
    found = sorted(named, key=lambda edge: (edge["online"], -_whole_skew(edge), edge["expires_in"], edge["name"]))
    online = sum(edge["online"] for edge in found)
    yield f"{'Edges:':<11}{len(found):,} with a lease, {online:,} online"
    rows = [
        [safe(edge["name"]), "online" if edge["online"] else "offline", duration(edge["expires_in"]),
         _listed(edge["buckets"]), "-" if edge.get("skew") is None else f"{edge['skew']:+.3f} s"]
        for edge in found[:EDGES_SHOWN]
    ]  # fmt: skip
    yield from table(rows, ("edge node", "connection", "lease left", "buckets", "clock skew"))
    if len(found) > EDGES_SHOWN:
        yield f"and {len(found) - EDGES_SHOWN:,} more; --output json lists all."


def _whole_skew(edge: Status) -> int:
    return int(abs(edge.get("skew") or 0.0))


def own_edge(status: Status) -> Iterator[str]:
    """Yield the connection, unsent changes and lease of this node, which is an edge node."""
    edge = status["edge"]
    link = f"online with {_listed(edge['servers'])}" if edge["online"] else "offline"
    yield f"{'Edge:':<11}{link}; changes pending: {edge['pending']:,}; lease {duration(edge['lease'])}"
    refusal = edge["refusal"]
    if refusal and not any(each["reason"] == refusal["code"] for each in status["warnings"]):
        yield safe(f"! {refusal['address']} refuses this node: {refusal['text']} {refusal['hint']}".rstrip())


def edge_cells(status: Status, bucket: str) -> list[str]:
    """Return the access, pending changes and staleness of a bucket on this node, which is an edge node."""
    held = status["edge"]["buckets"].get(bucket)
    if held is None:  # created while the status was taken
        return ["-"] * 3
    stale = "-" if held["synced_at"] is None else f"{duration(max(time.time() - held['synced_at'] / 1000, 0))} ago"
    return [held["access"].replace("_", "-"), f"{held['pending']:,}", stale]


def delaying_edges(status: Status, bucket: str) -> list[str]:
    """Name the edge nodes for which a bucket's tombstones are kept, or count them if there are several."""
    nodes = status["edges"]["nodes"] if status["edges"] else {}
    names = [f"edge node {safe(name)}" for name, edge in nodes.items() if bucket in edge["delays_collection"]]
    return names if len(names) <= 1 else [f"{len(names):,} edge nodes"]


def warnings(status: Status) -> Iterator[str]:
    """Yield a warning for each pattern or bucket that has too few holders, and for other things left undone."""
    placement = status["placement"]
    for name, holders in placement["under_replicated"].items():
        held = f"is held only by {', '.join(holders)}" if holders else "has no holder with a complete copy"
        fix = "Run `crdtsync buckets add` on another member."
        yield f"{name} {held}; holders_min is {placement['holders_min']}. {fix}"
    for name, holder in placement["lost"].items():
        yield f"{name} lost its last holder, {holder}. Add it to a member, then merge a backup if you have one."
    for name, reason in status["edge"]["blocked"].items() if status["edge"] else ():
        yield f"{name} is not exchanged. {reason}"
    for name, edge in status["edges"]["nodes"].items() if status["edges"] else ():
        if edge.get("rescue_files"):
            yield f"The edge node {safe(name)} holds writes back. Review them there with `crdtsync rescue show`."
    if placement["setting_problem"]:
        yield f"The setting `buckets` is not fully in effect: {placement['setting_problem']}"


def progress(status: Status) -> str:
    """Describe the change of buckets that the node is making, or return "" if there is none."""
    placement = status["placement"]
    changes = (("copying", placement["own"]["loading"]), ("handing over", placement["own"]["dropping"]))
    doing = " and ".join(f"{verb} {', '.join(patterns)}" for verb, patterns in changes if patterns)
    left = len(placement["to_copy"]) + len(placement["to_hand_over"])
    received = sum(transfer["bytes"] for transfer in status["transfers"]["in"])
    details = [
        f"buckets left: {left:,}" * bool(left),
        f"{size(received)} of the current transfers received" * bool(received),
        f"waiting for {', '.join(placement['waits_for'])}" * bool(placement["waits_for"]),
    ]
    return "; ".join(filter(None, [doing, *details])) if doing else ""
