"""What an answer with `--always` allows.  A question offers it, and `allowances.py` keeps it."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

Kind = Literal[
    "event", "repair", "reload", "swap", "truncate", "empty-swap", "same-ids", "new-ids", "dropped-column",
    "dropped-table",
]  # fmt: skip
LOADS: frozenset[Kind] = frozenset(("reload", "swap"))  # after which the table has rows again
EMPTYINGS: frozenset[Kind] = frozenset(("truncate", "empty-swap"))

PASSES: dict[Kind, str] = {
    "event": "any number of deletions that {system} reports for this flow pass",
    "repair": "any number of records that vanish from this flow are deleted",
    "reload": "when this table is emptied and loaded again, {rows} records that the load leaves out are deleted",
    "swap": "when a new table takes this one's place, {rows} records that it lacks are deleted",
    "truncate": "when this table is emptied, its records are deleted",
    "empty-swap": "when an empty table takes this one's place, its records are deleted",
    "same-ids": "when this table is loaded again, a row is taken for the record that had its id",
    "new-ids": "when this table is loaded again, a changed row under a record's id is taken for a new one",
    "dropped-column": "the columns that its source drops are dropped in {system}",
    "dropped-table": "the tables that its source drops are dropped in {system}",
}


class Allowance(Struct, frozen=True):
    """It is stored as a dict."""

    kind: Kind
    rows_max: int | None = None  # that a load may leave out
    covers_rollback: bool = False  # a load may also take the table back to an earlier state
    conflict: str = ""  # that was answered, like the following
    by: str = ""
    reason: str = ""
    time: float = 0
    digest: str = ""  # of the flow as it was then

    @property
    def is_from_earlier_release(self) -> bool:
        return bool(self.digest) and not self.conflict

    def is_like(self, other: Allowance) -> bool:
        """Whether both are about the same kind of event."""
        return (self.kind, self.covers_rollback) == (other.kind, other.covers_rollback)

    def covers(self, rows: int) -> bool:
        return self.rows_max is None or rows <= self.rows_max

    def sentence(self, system: str) -> str:
        rows = "the" if self.rows_max is None else f"up to {self.rows_max:,}"
        text = f"From now on, {PASSES[self.kind].format(system=system, rows=rows)} without a question."
        if self.covers_rollback:
            return f"{text} The rows may also go back to an earlier state, even by an older dump."
        return text
