"""Asks a person whether the rows that nothing proves to be their records are new ones.  See `reused_ids.py`.

A database counts upwards, so one answer covers a table: it names the id from which on these rows are new.
"""

from __future__ import annotations

import logging
import math
from bisect import bisect
from collections.abc import Sequence
from typing import NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.recovery.proofs import Compared
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import allowances
from crdtsync.hub.store.logs.allowance import Allowance
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

SAME, NEW = "same", "new"
ALLOWANCES = {SAME: Allowance("same-ids"), NEW: Allowance("new-ids")}
ALWAYS = "From now on, the answer `same` or `new` holds whenever this table is loaded again."
SHOWN_MAX = 20  # rows, whose ids are offered as sides
IDS_AT_ONCE = 10_000
REASON = (
    "{system} was restored, or {table} was loaded again. Rows that have a record's id but other values, and may be "
    "new ones: {count:,}. Their ids go from {low} to {high}. Until you answer, the hub reads nothing from {system}, "
    "and writes nothing to that table. "
    "If a job reloads this table, name the fields that identify a row in the entity's `match`."
)


class KnownId(NamedTuple):
    """Describes a row that has the id of a record.  If it is a new one, its own key holds from the version `since`."""

    id: int
    since: int
    key: str
    compared: Compared


class Unanswered(Unavailable):
    """The database waits for the answer."""


class IdQuestion:
    """Stores the question about one table.  Its answer holds until the table's next restore or load."""

    def __init__(self, store: State, flow: Flow) -> None:
        self._store, self._flow = store, flow
        self._key = f"{state.IDS}{flow.entity}/reused/{state.digest(flow.link)[:8]}"

    def ask(self, rows: Sequence[KnownId], is_load: bool) -> None:
        """New rows usually begin just above the last one that is proven to be old, so the preview shows those."""
        flow, doubtful = self._flow, {row.id: row for row in rows if not row.compared.is_record}
        ids, highest_kept = sorted(doubtful), max((row.id for row in rows if row.compared.is_record), default=0)
        start = max(min(bisect(ids, highest_kept) - SHOWN_MAX // 2, len(ids) - SHOWN_MAX), 0)
        shown = {id: f"{flow.entity}:{doubtful[id].key}" for id in ids[start : start + SHOWN_MAX]}
        answers = {
            SAME: "They are these records. The hub may still ask which values are right.",
            NEW: "They become new records. The records that had their ids keep their values, and count as missing.",
        } | {str(id): f"Those from the id {id} ({shown[id]}) on are new." for id in shown if id > ids[0]}
        reason = REASON.format(system=flow.system, table=flow.resource, count=len(ids), low=ids[0], high=ids[-1])
        row = flow_conflicts.new_row(self._store, flow, "reused", reason, answers)
        fields = [
            (record, name, {"hub": old, flow.system: new})
            for id, record in shown.items()
            for name, (old, new) in doubtful[id].compared.differences.items()
        ]
        row["sides"] = [side | {"is_system": False, "can_last": side["system"] in ALLOWANCES} for side in row["sides"]]
        for side, winner in zip(row["sides"], (flow.system, "hub"), strict=False):
            side["results"] = [flow_conflicts.result(record, name, now, now[winner]) for record, name, now in fields]
        row |= {"incident": True, "always": ALWAYS if is_load else ""}
        log.warning("%s Decide with: crdtsync hub conflicts show %s", reason, row["id"])
        with self._store.bucket.batch():
            self._store.rows.put(state.OPEN_CONFLICTS + row["id"], row)
            # After a restore, a row with a lower id that is edited while the question is open is an old one.
            self._store.rows.put(self._key, {"id": row["id"], "low": None if is_load else ids[0], "high": ids[-1]})
            for some in () if is_load else chunks(ids, IDS_AT_ONCE):
                self._store.rows.put(f"{self._key}/{some[0]}", [[id, doubtful[id].since] for id in some])

    def found_rows(self) -> list[tuple[int, int]]:
        """Return `id` and `since` of a restored table's rows in doubt.  The log may have deleted some since."""
        return [(id, since) for _, some in self._store.rows.items(f"{self._key}/") for id, since in some]

    def require_answer(self) -> None:
        if (asked := self._store.rows.get(self._key)) and self._store.rows.get(state.OPEN_CONFLICTS + asked["id"]):
            raise Unanswered(
                f"A person has to say whether some rows of {self._flow.resource} are new. "
                f"See: crdtsync hub conflicts show {asked['id']}"
            )

    def answer(self, route: Route, *, is_load: bool) -> tuple[float, float]:
        """Return the id up to which a person has called the rows old, and that from which on they are new."""
        store, asked = self._store, self._store.rows.get(self._key, {})
        if asked and "side" not in asked and (side := flow_conflicts.winner_of(store, asked["id"])):
            if closed := flow_conflicts.answered_for_always(store, asked["id"]):
                allowances.allow(store, route.flow, route.fingerprint, ALLOWANCES[side], closed)
            store.rows.put(self._key, asked := asked | {"side": side})
        allowed = allowances.allowed(store, route.flow, route.fingerprint) if is_load else {}
        if ALLOWANCES[SAME].kind in allowed:
            return math.inf, math.inf
        if ALLOWANCES[NEW].kind in allowed:
            return -math.inf, -math.inf
        if (side := asked.get("side", SAME)) == SAME:
            return asked["high"] if "side" in asked else -math.inf, math.inf
        first_new = int(side) if side != NEW else -math.inf if asked["low"] is None else asked["low"]
        return first_new - 1, first_new

    def is_answered(self, route: Route) -> bool:
        return self.answer(route, is_load=True) != (-math.inf, math.inf)

    def forget_used_answer(self) -> None:
        if "side" in self._store.rows.get(self._key, ()):
            self._store.rows.delete_all(list(self._store.bucket.keys(self._key)))
