"""What the SQL servers share for the request that goes before a single request with local ids.

It reads pairs and draws the ids of the new rows, and leaves no lock.  How many ids are needed depends on where the
table's counter stands, so the server computes that.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol, runtime_checkable

from crdtsync.hub.connectors.numbering import LISTED_MAX, Drawn
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.spec import Flow

COUNTED_MAX = 2000  # ids that are drawn by their number.  The application cannot reach a higher one in a moment


class Counter(NamedTuple):
    """Describes what numbers a table's rows.  All fields but `name` are SQL."""

    name: str  # as in `Drawn`
    table: str
    column: str
    given: str  # the highest id that it has given out
    step: str
    count_given: Callable[[str], str]  # how many of an ascending list of ids are at most `given`


class Demand(NamedTuple):
    """Asks for all ids up to the highest of the `originals`, and one more for each row that cannot have its own."""

    flow: Flow
    rows: int
    originals: Sequence[int]  # in ascending order
    id_max: int
    noted: Callable[[str], range]  # takes a counter's name, and returns the ids that the hub has last drawn from it
    samples: Sequence[Mapping[str, Any]]  # the values of some of the rows, for a database that draws only as it inserts

    def count_sql(self, counter: Counter) -> str:
        """Return how many ids to draw.  It is null if an original id is far ahead, or beyond half of the rest."""
        if not self.originals:
            return str(self.rows)
        given, highest, noted = counter.given, self.originals[-1], self.noted(counter.name)
        ahead = f"greatest(ceil(({highest} - {given}) * 1.0 / {counter.step}), 0)"
        count = f"{ahead} + {self.rows - len(self.originals)} + {counter.count_given(_listed(self.originals))}"
        for some in chunks([id for id in self.originals if id in noted], LISTED_MAX):
            taken = f"SELECT count(*) FROM {counter.table} t WHERE t.{counter.column} IN ({_listed(some)})"
            count += f" - CASE WHEN {given} = {noted.stop - 1} THEN {len(some)} - ({taken}) ELSE 0 END"
        is_near = f"{ahead} <= {self.rows + COUNTED_MAX} AND {given} >= {2 * highest - self.id_max - 1}"
        return f"CASE WHEN {is_near} THEN {count} END"


class Supply(NamedTuple):
    """Answers a `Demand`.  It can have too few ids."""

    drawn: Drawn
    ids: Sequence[int]  # that the counter has given to this request, in ascending order
    condition: str  # holds unless the counter has gone back since, or may have


class Answers(NamedTuple):
    rows: list[list[Any]]  # of each query, as from `Numbering.look_up`
    supplies: list[Supply | None]  # for each demand.  None if its ids can be drawn only in steps


@runtime_checkable
class DrawsAhead(Protocol):
    """A connector whose `write_at_once` can serve tables with local ids."""

    def draw_ahead(self, queries: Sequence[str], demands: Sequence[Demand]) -> Answers | None:
        """Ask queries and then draw ids, in one request.  Returns None if the server refuses.  Raises Unavailable.

        Each query has two columns of numbers and one of text.
        """


def _listed(ids: Sequence[int]) -> str:
    return ", ".join(map(str, ids))
