"""Finds the products whose creation went unanswered, even if staff have changed their SKUs or trashed them since.

Each creation has a mark with its write's id.  The shop cannot search for that, so a note says where to look.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors.woocommerce.api import Api, Gone, after, path_of
from crdtsync.hub.connectors.woocommerce.events import Item, creation_of, key_of, last_state
from crdtsync.hub.connectors.woocommerce.reader import QUERIES, Reader
from crdtsync.hub.connectors.woocommerce.texts import is_same_key
from crdtsync.hub.spec import Flow

NOTED_MAX = 1000


class UnansweredCreations:
    """Those of one flow."""

    def __init__(self, api: Api, flow: Flow) -> None:
        self._api, self._resource, self._name = api, flow.resource, f"unanswered creations/{flow.entity}"

    def begin(self, writes: Sequence[Write], parent_id: int) -> None:
        """Raises Unavailable."""
        since = self._api.shop_time() - self._api.settings.overlap
        noted = {write.id: [parent_id, since] for write in writes} | self._noted()
        self._api.notes.put(self._name, dict(list(noted.items())[: NOTED_MAX + len(writes)]))
        self._api.notes.sync()

    def end(self, writes: Sequence[Write]) -> None:
        ids = {write.id for write in writes}
        self._api.notes.put(self._name, {id: each for id, each in self._noted().items() if id not in ids} or None)

    def results(self, reader: Reader, writes: Sequence[Write]) -> dict[str, Result]:
        """By key, the results of the repeated creations whose products a look-up by SKU would miss."""
        noted = self._noted()
        repeats = {write.id: write for write in writes if write.id in noted and not (write.ref or write.deleted)}
        found = {}
        for parent_id in {int(noted[id][0]) for id in repeats}:
            for item in self._listed(parent_id, min(noted[id][1] for id in repeats)):
                if (write := repeats.get(creation_of(item)[0])) is None:
                    continue
                if item["status"] == "trash":
                    found[write.key] = self._trashed(reader, item)
                elif not is_same_key(key_of(item), write.key_data["sku"]):
                    (event,) = reader.fetch(self._resource, [[parent_id, item["id"]]])
                    found[write.key] = Result("stale", "The product has got another SKU in the shop.", event)
        return found

    def _trashed(self, reader: Reader, item: Item) -> Result:
        """The product as it was created.  The hub reads its deletion like any other, once it knows its id."""
        event, view = last_state(item), reader.view()
        event.time = event.version = (event.version or 1) - 1
        view.load_for([event])
        return Result(event=view.of(self._resource, event))

    def _listed(self, parent_id: int, since: float) -> Iterator[Item]:
        try:
            for query in [{}] if parent_id else [{"status": status, **after(since)} for status in ("any", "trash")]:
                yield from self._api.all(path_of("products", parent_id), QUERIES["products"] | query)
        except Gone:  # the parent
            return

    def _noted(self) -> dict[str, list[float]]:
        return self._api.notes.get(self._name) or {}
