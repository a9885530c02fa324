"""What the fences of all databases share.

With leases, a database that the hub writes has a table with the highest token of each role.  It refuses a lower one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from crdtsync.hub.connectors.sql import literal
from crdtsync.hub.kit.terms import Term, TermOver
from crdtsync.hub.spec import Flow

TABLE = "crdtsync_fences"
WAIT_SECONDS = 0.02  # between looks at whether the sessions of earlier terms have ended


@dataclass(frozen=True)
class Fence:
    """For which term a connector works in a system."""

    system: str = ""
    flows: Sequence[Flow] = ()
    term: Callable[[], Term | None] = lambda: None  # the hub sets a connector's after making it

    @property
    def is_target(self) -> bool:
        return any(flow.outbound and not flow.dry_run for flow in self.flows)

    def stores_token(self, term: Term) -> bool:
        return term.is_leased and self.is_target

    def require_term(self) -> None:
        """Raises TermOver.  It keeps a node from committing even before its successor has arrived."""
        if (term := self.term()) is not None:
            term.require()


UNFENCED = Fence()


def superseded(term: Term, *, by_table: bool = True) -> TermOver:
    """For a term that finds a higher token.  If the node still holds the lease, the tokens are out of order."""
    remedy = f"run: DELETE FROM {TABLE} WHERE role = {literal(term.name)};" if by_table else "stop the other node."
    return TermOver(
        f"Another node has taken the role {term.name} in this database, with a higher token than {term.token}. If that "
        "is a different hub, give each its own `name` in [hub.leases]. If this lasts after the leases were re-created, "
        f"{remedy}"
    )
