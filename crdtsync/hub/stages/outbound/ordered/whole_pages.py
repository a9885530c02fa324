"""Delivers a first copy page by page, without planning or confirming each record.

A backfill fills the change log with pages that only create records, and such a page has all that their rows need.  So
a one-way flow hands it to the connector as it is, with `only_new`.  Other pages go through windows as usual, which end
before the next such page.

This is only an attempt.  If the target refuses any row or has it already, the transaction is undone, and the flow takes
windows from then on, in which each row gets its own result.  A hub that starts in the middle of a first copy takes
windows too: they may have committed more than the cursor says, and a window that is repeated must not be shorter.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile

from crdtsync.hub.connector import Connector, TransactionRefused
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.ordered.window import RECORDS_USUAL, Share, is_whole_page, surviving_pages
from crdtsync.hub.stages.outbound.weights import CALL_BYTES_MAX
from crdtsync.hub.store.logs.change_log import ChangeLog, LogPage
from crdtsync.hub.store.logs.cursors import Cursor, Ends


class _Refused(Exception):
    """Undoes the transaction."""


def leading_pages(log: ChangeLog, cursor: Cursor, ends: Ends, records_max: int) -> Share:
    """The pages that can be taken whole from a cursor on, each of up to `records_max` records.  There may be none."""
    share, records = Share(cursor.within(ends), ends), 0
    for unread in takewhile(lambda each: is_whole_page(each, records_max), surviving_pages(log, share.cursor, ends)):
        share.take_whole(unread)
        if (records := records + unread.page.count) >= RECORDS_USUAL:
            break
    return share


def write_pages(connector: Connector, delivery: Delivery, pages: list[LogPage]) -> bool:
    """Write all of the pages' records in one transaction, or return False and write none.  Raises Unavailable."""
    try:
        with connector.transaction():
            if not all(map(delivery.send_pages, _calls(pages, delivery.size))):
                raise _Refused
    except (_Refused, TransactionRefused):
        return False
    return True


def _calls(pages: list[LogPage], records_max: int) -> Iterator[list[LogPage]]:
    """The pages of each call of the connector."""
    call: list[LogPage] = []
    records = size = 0
    for page in pages:
        if call and (records + page.count > records_max or size + page.packed_size > CALL_BYTES_MAX):
            yield call
            call, records, size = [], 0, 0
        call.append(page)
        records, size = records + page.count, size + page.packed_size
    yield call
