"""Lets the login's proof learn of a private value that the hub itself has written.

Otherwise it would learn of that at the next poll.  A token that lapsed before then would pass for one of a public API,
and the value that it hides for an edit.
"""

from __future__ import annotations

from contextlib import suppress

from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.connectors.http.login_proof import Answer
from crdtsync.hub.connectors.http.rest import refs
from crdtsync.hub.connectors.http.rest.resource import Resource
from crdtsync.hub.connectors.http.rest.values import Record


class PrivateWrites:
    """Compares written records with their public views, until the resource's listing has shown something private."""

    def __init__(self, resource: Resource) -> None:
        self._resource, self._proof = resource, resource.login_proof
        self._looked_for: set[str] = set()  # in the listing, which is too costly to read for each write

    def note(self, changed: Record, written: Event) -> None:
        """Take a write that has succeeded.  If the comparison fails, that is left to the next poll."""
        resource, ref = self._resource, written.ref
        fields = {name for name, value in changed.items() if value is not None}
        with suppress(Unavailable):
            if not fields or self._proof.notices_lapse(resource.poller):
                return
            if resource.calls.read and not self._proof.compare(Answer(resource, ref, [written.data])):
                return
            if not fields <= self._looked_for:
                self._compare_page_of(ref)
                self._looked_for |= fields

    def _compare_page_of(self, ref: str) -> None:
        poller = self._resource.poller
        for page, _ in poller.pages(poller.url, warns=False):
            if refs.id_in(ref) in map(self._resource.id_of, page.records):
                self._proof.compare(Answer(poller, page.url, poller.records_in(page.response)))
                return
