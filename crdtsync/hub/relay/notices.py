"""Gives a site the notices of changed keys.  It has to take each, but is told only of the keys that it knows.

The office changes the links under the other keys itself.  No batch can have both such a change and the site's notice,
since they are in different buckets.  So the site gets each notice before the next is looked at, and a restart repeats
only the last one.  It moves no link twice, since the batch that moves a link also replaces the office's own notice.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import codec
from crdtsync.hub.records.merged import is_parking_key, parking_key
from crdtsync.hub.relay.copy import Row, SiteCopy, Writes, write
from crdtsync.hub.relay.links import link_in
from crdtsync.hub.rules.subsets.graph import Name
from crdtsync.hub.stages.merge.renaming import resealed
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import NEVER
from crdtsync.hub.store.logs.site_renames import Notice
from crdtsync.hub.store.state import State

_decode_notice = codec.decoder(Notice)


class Notices:
    def __init__(
        self, hub: State, copy: SiteCopy, needed: set[Name], routes: Callable[[], Mapping[str, Route]]
    ) -> None:
        """It adds the records for which a notice waits to `needed`."""
        self._hub, self._copy, self._needed, self._routes = hub, copy, needed, routes
        self._parked: set[str] = set()  # the keys under which the site's notices park a link, until one moves it on

    def view(self, row: Row, packed: bytes, present: bytes | None) -> bytes:
        """Return a notice as the site may see it.  `present` is what it has."""
        notice = _decode_notice(packed)
        entity = notice.link.removeprefix(state.ENTITIES).partition("/")[0]
        if present is None:
            given = self._choose_form(row, entity, notice)
        else:
            forms = {packed: notice, codec.pack(partial := _without_old_key(notice)): partial}
            given = forms.get(present, _without_keys(notice))
        self._needed.update((entity, key) for key in given.versions)
        self._parked.discard(notice.key)
        self._parked.update(filter(is_parking_key, [given.to]))
        return packed if given == notice else codec.pack(given)

    def _choose_form(self, row: Row, entity: str, notice: Notice) -> Notice:
        """A change of key moves the link under the old key, and ends the one to the new key's former record."""
        if not notice.link or (notice.answers and notice.source == notice.link):
            return notice
        if move := self._move_of_kept_link(entity, notice):
            given = notice if notice.inherited else _without_keys(notice)
            with self._hub.bucket.batch():
                write(self._hub, move | {row: codec.pack(given)})
            return given
        if notice.inherited or self._knows(entity, notice.key) or Row(False, notice.link + notice.key).read(self._hub):
            return notice
        if self._knows(entity, notice.to):
            return _without_old_key(notice)
        former = Row(False, notice.link + notice.to)
        if notice.free_since != NEVER and former.read(self._hub) and not former.read(self._copy.store):
            write(self._hub, {former: None})  # the site has released that record, so only the office has the link
        return _without_keys(notice)

    def _knows(self, entity: str, key: str) -> bool:
        """Return whether the site has a record under the key, or an earlier notice may move its link there."""
        has_copy = Row(False, state.merged_prefix(entity) + key).read(self._copy.store) is not None
        return has_copy or (entity, key) in self._needed or key in self._parked

    def _move_of_kept_link(self, entity: str, notice: Notice) -> Writes:
        """Return the writes that move the link to a record that the site has released, if there is such a link.

        The site then need not learn the new key.
        """
        old, new = Row(False, notice.link + notice.key), Row(False, notice.link + notice.to)
        if not notice.to or (kept := old.read(self._hub)) is None or new.read(self._hub):
            return {}
        if any(self._knows(entity, key) for key in (notice.key, notice.to)):
            return {}
        if old.read(self._copy.store) or new.read(self._copy.store):
            return {}
        route = next((each for each in self._routes().values() if each.link_prefix == notice.link), None)
        if route is None or (link := link_in(kept)).may_exist:
            return {}
        return {old: None, new: resealed(route.mapper.fields, link, notice.to).pack({})}


def _without_keys(notice: Notice) -> Notice:
    return Notice("", "", number=notice.number, previous=notice.previous)


def _without_old_key(notice: Notice) -> Notice:
    """Return a notice by which the record comes from a parking key, where the site has no link."""
    return replace(
        _without_keys(notice),
        key=parking_key(notice.to, notice.number),
        to=notice.to,
        time=notice.time,
        free_since=notice.free_since,
        link=notice.link,
        versions={key: version for key, version in notice.versions.items() if key == notice.to},
    )
