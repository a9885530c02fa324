"""Keeps a site's request for a new key with its record; see `store/logs/site_renames.py`."""

from __future__ import annotations

import logging

from msgspec.structs import replace

from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.merged import PARKING
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.logs.site_renames import KeyEdit, Notice, Request, request_key

log = logging.getLogger("crdtsync.hub")

PROVISIONAL = PARKING + "new-"

decode_request = codec.decoder(Request)


def provisional_key(work: Work) -> str:
    """Return a key for the link of a new row, whose own key still belongs to another record."""
    return PROVISIONAL + work.clock.unique_id()


def is_provisional(key: str) -> bool:
    return key.startswith(PROVISIONAL)


def open_request(work: Work, link: str, key: str) -> Request | None:
    """Return the request of the link with this prefix for a record."""
    request: Request | None = work.cached(request_key(link, key), decode_request)
    return request


def request_rename(work: Work, link: str, key: str, to: str, arrival: Arrival, unseen: KeyEdit | None = None) -> None:
    version, event = (open_request(work, link, key) or arrival).version, arrival.event
    work.late[request_key(link, key)] = Request(
        work.clock.unique_id(), link, key, to, arrival.time, version, arrival.correlation, event.transaction, unseen
    )


def withdraw_request(work: Work, link: str, key: str) -> None:
    """The record has lost its row, and a later row under its key must not be renamed."""
    if open_request(work, link, key) is not None:
        work.late[request_key(link, key)] = None


def follow_notice(work: Work, link: str, notice: Notice) -> None:
    """Move a request along with its record, unless it is answered or has lost to a later rename."""
    if (request := open_request(work, link, notice.key)) is None:
        return
    work.late[request_key(link, notice.key)] = None
    if notice.source != link and notice.key_edit.overrules(request.time):
        log.warning("The change of a key to %r has lost to another site's later change to %r", request.to, notice.to)
    elif notice.to and request.id != notice.answers:
        unseen = None if notice.source == link else notice.key_edit
        work.late[request_key(link, notice.to)] = replace(request, key=notice.to, unseen=unseen)
