"""The task by which a site gives up the records that have left its subset; see `records.py`.

It releases a record once the row is gone from the database.  When the office has then taken the record away, it has
the node rewrite its files, which would otherwise keep the old values in the write-ahead log and in free pages.
"""

from __future__ import annotations

from contextlib import ExitStack, closing

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.stored import load_link
from crdtsync.hub.rules.ids.keys import Spelling
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.kept import erasure
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import cursors, dead_letters, site_renames
from crdtsync.hub.store.sites import Leaving
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

LOOK_SECONDS = 1.0  # while a record is leaving
REST_FACTOR = 20  # looking and rewriting take at most a twentieth of the time
IDLE_SECONDS = 3600.0
PURGE = "~purge"  # as in runtime/upkeep/purging.py


class Releases:
    def __init__(self, pipeline: Pipeline, system: str) -> None:
        self._pipeline, self._store, self._system = pipeline, pipeline.state, system
        self._members = Members(pipeline.state, system)
        flows = (flow for flow in pipeline.config.flows_of(system) if flow.outbound)
        self._routes = grouped((pipeline.routes[flow.name] for flow in flows), lambda route: route.flow.entity)

    def run(self, worker: Worker) -> Steps[None]:
        news, clock = Signal(), self._store.clock
        with ExitStack() as stack:
            changes = stack.enter_context(closing(Changes(self._store, sites.LEAVING, news)))
            while not worker.stopping:
                news.clear()
                changes.take()
                began, is_waiting = clock.monotonic(), self._release()
                self._forget()
                worker.succeeded()
                yield max(LOOK_SECONDS, REST_FACTOR * (clock.monotonic() - began))
                if not is_waiting:
                    yield Wait(news, IDLE_SECONDS)

    def _release(self) -> bool:
        """Return whether any record is not released yet."""
        rows, is_waiting = self._store.rows, False
        for name, row in list(rows.items(sites.LEAVING)):
            if rows.get(sites.RELEASED + name) != (id := Leaving(*row).id):
                entity, _, key = name.partition("/")
                with self._pipeline.atomic_lock:
                    if is_gone := self._is_gone(entity, key):
                        self._note_id(entity, key)
                        rows.put(sites.RELEASED + name, id)
                is_waiting |= not is_gone
        return is_waiting

    def _note_id(self, entity: str, key: str) -> None:
        """Remember the id in one of the site's own keys, since a restored database can give it to another row."""
        id = Spelling(self._system, is_plain=False).id_in(key)
        if id is not None and id > self._store.rows.get(sites.RELEASED_ID + entity, 0):
            self._store.rows.put(sites.RELEASED_ID + entity, id)

    def _is_gone(self, entity: str, key: str) -> bool:
        """A notice that is not taken yet may move a link to this key."""
        has_notices = next(self._store.bucket.keys(f"{site_renames.NOTICES}{self._system}/"), None) is not None
        if has_notices or not self._members.outside(entity, [key]):
            return False
        return not any(self._may_have(route, key) for route in self._routes.get(entity, ()))

    def _may_have(self, route: Route, key: str) -> bool:
        store, flow = self._store, route.flow
        if next(store.bucket.keys(self._members.due_prefix(flow.name)), None) is not None:
            return True
        if route.two_way:
            info = self._pipeline.layouts.links[flow.entity].get(route.link_prefix)
            return info is not None and load_link(store, flow.entity, key, info.name).may_exist
        cursor = cursors.load(store, flow.name, route.fingerprint)
        if cursor is None or cursors.lag(store, cursor).changes or Claims(store, flow).withholds_deletions:
            return True
        return store.rows.get(state.DEAD_LETTERS + dead_letters.delivery_id(flow, key)) is not None

    def _forget(self) -> None:
        """Remove the last traces of the records that the office has taken away."""
        store, pipeline = self._store, self._pipeline
        leaving = {Leaving(*row).id for _, row in store.rows.items(sites.LEAVING)}
        ended = [name for name, id in store.rows.items(sites.RELEASED) if id not in leaving]
        names = grouped((name.split("/", 1) for name in ended), lambda each: each[0])
        for entity, some in names.items():
            keys = [key for _, key in some]
            copies = store.rows.packed(state.merged_prefix(entity), keys)
            with pipeline.lock:
                erasure.erase(store, pipeline.cipher, entity, {k for k, e in zip(keys, copies, strict=True) if not e})
        if ended:
            store.node.call(store.writer, PURGE, b"", timeout=IDLE_SECONDS)
            store.rows.delete_all(sites.RELEASED + name for name in ended)
