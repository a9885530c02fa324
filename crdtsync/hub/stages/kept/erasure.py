"""Removes the kept rows of a person who is forgotten, with the rows that a cascade has reached through them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator

from msgspec.structs import replace

from crdtsync.hub.kit import codec
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.stages.core.lock import FairLock
from crdtsync.hub.stages.kept import pages
from crdtsync.hub.stages.kept.pages import Cascaded, Name, Page, Parts, Row
from crdtsync.hub.store.logs import change_starts
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

IsErased = Callable[[str, str], bool]  # by entity and key


def erase(store: State, cipher: Cipher | None, entity: str, keys: Collection[str]) -> None:
    """`keys` are all that the record has had.  Hold the pipeline's lock."""
    for name, page in pages.load_all(store, list(pages.names(store))):
        if entity == page.entity or entity in page.reached:
            _purge(
                store,
                cipher,
                name,
                page,
                lambda of, key: of == entity and key in keys,
                in_cascades=entity in page.reached,
            )


def purge_new_page(store: State, cipher: Cipher | None, lock: FairLock, name: Name, page: Page) -> None:
    """A person's row stays in a system for a moment after the erasure, and another deletion can take it along."""
    with_erasures = {each for each in (page.entity, *page.reached) if store.rows.get(change_starts.ERASURES + each)}
    if not with_erasures:
        return

    def is_erased(entity: str, key: str) -> bool:
        return entity in with_erasures and load_published(store, entity, [key])[0].erased

    with lock:
        if (present := pages.load(store, name)) is not None:
            _purge(store, cipher, name, present, is_erased, in_cascades=not with_erasures.isdisjoint(page.reached))


def _purge(
    store: State, cipher: Cipher | None, name: Name, page: Page, is_erased: IsErased, *, in_cascades: bool
) -> None:
    entries = {each.key: replace(each, cascade={}) for each in page.entries if not is_erased(page.entity, each.key)}

    def cascades() -> Iterator[Cascaded]:
        return pages.items_of(store, cipher, page.cascades, Cascaded)

    def goes(each: Cascaded) -> bool:
        return each.owner not in entries or any(is_erased(*record) for record in each.records)

    def staying() -> Iterator[bytes]:
        for each in (each for each in cascades() if not goes(each)):
            counts = entries[each.owner].cascade
            counts[each.table] = counts.get(each.table, 0) + each.count
            yield codec.pack(each)

    try:
        if len(entries) == len(page.entries) and not (in_cascades and any(map(goes, cascades()))):
            return
        parts, rows = Parts(store, cipher), pages.items_of(store, cipher, page.rows, Row)
        own = list(parts.of(codec.pack(row) for row in rows if row.key in entries))
        new = replace(page, entries=list(entries.values()), rows=own, cascades=list(parts.of(staying())))
    except ValueError as error:
        log.warning("Kept rows of %s cannot be searched for an erased record, and are removed. %s", page.table, error)
        pages.remove(store, [name])
        return
    pages.rewrite(store, name, page, new)
    if returned := pages.returned(store, name):
        store.logs.put(f"{pages.RETURNED}{name}", sorted(returned & entries.keys()))
