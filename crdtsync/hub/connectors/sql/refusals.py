"""Finds the rows for which a database refuses a batch: the halves are tried on their own, down to single rows."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from crdtsync.hub.connector import Result, TransactionRefused, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.spec import Flow

OK = Result()

Results = dict[int, Result]  # by the row's index in the batch.  One that is left out is `OK`
Attempt = Callable[[list[int]], Results]  # applies all the rows with these indexes, or none and raises Refused


class Refused(Exception):
    """The database has refused a row, which has failed the other rows of its batch too."""

    def __init__(self, result: Result, *, is_duplicate: bool = False, at_fault: Collection[int] = ()) -> None:
        """`at_fault` has the indexes of the rows with this result, if they are known."""
        super().__init__(result.reason)
        self.result, self.is_duplicate, self.at_fault = result, is_duplicate, at_fault

    def of_transaction(self) -> TransactionRefused:
        return TransactionRefused(self.result.reason, curable=self.result.curable)


def misfits(flow: Flow, writes: Sequence[Write], columns: Collection[str]) -> Results:
    """The rejections of the writes that have a column which the table lacks."""
    if set().union(*[write.data for write in writes]).issubset(columns):
        return {}
    reasons = (sql.unknown_column(flow, write, columns) for write in writes)
    return {index: Result("rejected", reason) for index, reason in enumerate(reasons) if reason}


def results_of(count: int, attempt: Attempt, known: Results) -> list[Result]:
    """For a batch of so many rows, in order.  Those whose results are `known` are not attempted."""
    batch = [index for index in range(count) if index not in known] if known else list(range(count))
    results = known | narrow_down(batch, attempt)
    return [results.get(index, OK) for index in range(count)] if results else [OK] * count


def narrow_down(batch: list[int], attempt: Attempt, *, again: bool = True) -> Results:
    try:
        return attempt(batch) if batch else {}
    except Refused as error:
        result, is_duplicate, at_fault = error.result, error.is_duplicate, error.at_fault
    if len(batch) == 1:  # somebody else may have just inserted a duplicate key, whose row is then updated
        return narrow_down(batch, attempt, again=False) if again and is_duplicate else {batch[0]: result}
    if at_fault:
        return dict.fromkeys(at_fault, result) | narrow_down([each for each in batch if each not in at_fault], attempt)
    return narrow_down(batch[: len(batch) // 2], attempt) | narrow_down(batch[len(batch) // 2 :], attempt)
