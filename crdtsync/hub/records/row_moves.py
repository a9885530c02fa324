"""Works out from the change log where the rows of a table have gone, however often their keys have changed.

A copy may already have some of the changes, since the hub stores its place in the log only after it has written them.
So a key that was free at first may still have a row of the hub's, which has to go before another can move there.
It may just as well have a row of the copy's own, and only the row's values tell the two apart.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.store.logs.change_log import Change


@dataclass
class RowMoves:
    """Compares a table before some changes with the table after them."""

    origins: dict[str, str] = field(default_factory=dict)  # by a row's new key, the one that it had before
    gone: set[str] = field(default_factory=set)  # the keys of deleted rows, as far as a change of key involves them
    arrivals: set[str] = field(default_factory=set)  # the keys that had no row, and have got one from another key
    reused: set[str] = field(default_factory=set)  # the arrivals at which an earlier row has come and gone

    @property
    def keys(self) -> set[str]:
        return {*self.origins, *self.origins.values(), *self.gone}


def row_moves(changes: Iterable[Change]) -> RowMoves:
    """`changes` are those of one entity, in the order of the log."""
    # By key, each row that has come to it: from which version on, and from which key it came at first, if from any.
    holders: dict[str, list[tuple[int, str | None]]] = defaultdict(list)
    had_row: dict[str, bool] = {}
    involved: set[str] = set()
    for change in changes:
        had_row.setdefault(change.key, change.displaces or change.kind not in ("create", "rename"))
        if change.kind == "rename":
            earlier = (origin for since, origin in reversed(holders[change.other_key]) if since <= change.other_version)
            holders[change.key].append((change.version, next(earlier, change.other_key)))
            involved |= {change.key, change.other_key}
        elif change.kind in ("create", "delete", "erase", "vacate"):
            holders[change.key].append((change.version, None))
    last = {key: held[-1][1] for key, held in holders.items() if held}
    kept = {key: origin for key, origin in last.items() if origin is not None and had_row.get(origin)}
    involved |= {origin for held in holders.values() for _, origin in held if origin is not None}
    return RowMoves(
        origins={key: origin for key, origin in kept.items() if key != origin},
        gone={key for key in involved.difference(kept.values()) if had_row.get(key)},
        arrivals={key for key in involved & last.keys() if not had_row[key]},
        reused={key for key in kept if not had_row[key] and len(holders[key]) > 1},
    )


def logged_rows(changes: Iterable[Change]) -> Iterator[tuple[Change, dict[str, Any]]]:
    """Yield each change with all the values that its key's row had after it, as far as these changes show them."""
    rows: dict[str, dict[str, Any] | None] = {}
    for change in changes:
        before = rows.get(change.key)
        if change.kind == "create":
            rows[change.key] = change.new
        elif change.kind == "rename":
            rows[change.key] = change.values
        elif change.kind == "update":
            rows[change.key] = None if before is None or change.new is None else before | change.new
        else:
            continue
        if (row := rows[change.key]) is not None:
            yield change, row
