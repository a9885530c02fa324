"""The one rule for what the hub may destroy without asking.  It reads nothing, so a plan can use it too.

| cause          | the hub destroys rows because                  | that waits for a person if                    |
|----------------|------------------------------------------------|-----------------------------------------------|
| `event`        | a source has reported it                       | it exceeds a brake that the hub file sets     |
| `first copy`   | a target had rows before the hub came          | the flow has `existing = "ask"`               |
| `repair`       | a verification has found a difference          | the rows are many                             |
| `reconcile`    | `reconcile --fix` has found one                | the rows are many                             |
| `reload`       | a table lacks them since it was loaded again   | they are many or cascade; others wait a while |
| `changed file` | a flow has another filter, key or resource     | they are many, all, or not the hub's          |
| `undo`         | a person has undone their creation             | they cascade, which the undo did not show     |

Rows are *many* if, with those of their cascade, they exceed `deletes_max` or a share of their table.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass
from typing import Literal

from crdtsync.hub.spec import Flow

Cause = Literal["event", "first copy", "repair", "reconcile", "reload", "changed file", "undo"]

FEW = 10  # rows, which are never a large share
BRAKE_ROWS_MIN = 100  # reported deletions that `explicit_deletes_share` always lets pass
# Of a table.  A typo or an unfinished load is likelier than a missed event, so less passes for those.
SHARES: dict[Cause, float] = {"repair": 0.5, "reconcile": 0.5, "reload": 0.1, "changed file": 0.1}
CHANGED_QUERY = "changed-query"  # the correlation id of the changes that a derived entity's new query makes


@dataclass(frozen=True)
class Harm:
    """What one cause would destroy through one flow."""

    cause: Cause
    table_rows: int  # that the table has, or had, with these
    rows: int = 0  # the hub's own, which would be deleted, or replaced by those of other records
    cascaded: int = 0  # further rows that foreign keys would delete or change
    foreign: int = 0  # rows that would be overwritten, although the hub has neither written nor adopted them
    reported: int = 0  # deletions in the last minute.  Unlike `rows`, it counts those of rows that have come back
    vouched: int = 0  # rows that a person has allowed beforehand.  That does not cover a cascade
    doubt: str = ""  # a sentence, if something speaks against the evidence that the rows are gone


@dataclass(frozen=True)
class Verdict:
    action: Literal["pass", "delay", "ask"] = "pass"  # `delay`: ask, and pass after `reload_wait` without an answer
    reason: str = ""  # a sentence, unless it passes


def judge(flow: Flow, harm: Harm, allowed: Container[str] = ()) -> Verdict:
    """`allowed` are the causes whose deletions a person has allowed for this flow."""
    if harm.foreign and (flow.existing == "ask" or harm.cause == "changed file"):
        return Verdict("ask", "The hub has not written these rows, and they differ from its records.")
    if not (harm.rows or harm.reported):
        return Verdict()
    if harm.doubt:
        return Verdict("ask", harm.doubt)
    if harm.cause in allowed:
        return Verdict()
    if harm.rows <= harm.vouched and not (harm.cascaded or harm.reported):
        return Verdict()
    if harm.cause == "event":
        return _judge_reported(flow, harm)
    if harm.cascaded and harm.cause in ("undo", "reload"):
        return Verdict("ask", "Foreign keys would delete or change other rows with them.")
    if harm.cause in SHARES and (reason := _why_many(flow, harm)):
        return Verdict("ask", reason)
    return Verdict("delay", "The load may not be complete.") if harm.cause == "reload" else Verdict()


def _judge_reported(flow: Flow, harm: Harm) -> Verdict:
    if 0 < flow.explicit_deletes_max < max(harm.reported, harm.rows):
        return Verdict("ask", f"{flow.system} has deleted more than {flow.explicit_deletes_max:,} records in a minute.")
    share = flow.explicit_deletes_share
    if share and harm.rows > max(BRAKE_ROWS_MIN, share * harm.table_rows):
        return Verdict("ask", f"{flow.system} has deleted more than {share:.0%} of the table in a minute.")
    return Verdict()


def _why_many(flow: Flow, harm: Harm) -> str:
    total, share = harm.rows + harm.cascaded, SHARES[harm.cause]
    subject = "With their cascade, they are" if harm.cascaded else "They are"
    if total > flow.deletes_max:
        return f"{subject} more than `deletes_max`, which is {flow.deletes_max:,}."
    if total > max(FEW, share * (harm.table_rows + harm.cascaded)):
        return f"{subject} more than {share:.0%} of the table."
    if harm.cause == "changed file" and harm.rows >= harm.table_rows > 1:
        return "They are all rows of the table."
    return ""
