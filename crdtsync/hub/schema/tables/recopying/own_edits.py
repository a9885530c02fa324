"""Brings the edits of a two-way copy from its old table into the new one; see `connectors/sql/journal.py`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sql.replay import Replay
from crdtsync.hub.connectors.sql.switching import Replayed, Switch
from crdtsync.hub.kit.catalogue import SchemaRefused
from crdtsync.hub.schema.tables.recopying.progress import EDITS_LEFT_OUT, ORPHANS, Recopy
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.state import State


class OwnEdits:
    """`old` and `new` are the present names of the tables.  For a one-way copy, the methods do nothing."""

    def __init__(self, store: State, recopy: Recopy, switch: Switch, flow: Flow, old: str, new: str) -> None:
        self._store, self._recopy, self._switch = store, recopy, switch
        names = {name: later for name, later in recopy.names.items() if name != recopy.local_id}
        parents = recopy.references, recopy.parent_notes
        tables = Replayed(recopy.baseline, recopy.journal, recopy.index, old, new, recopy.key, names, *parents)
        on_loss, on_orphan = partial(self._note, EDITS_LEFT_OUT), partial(self._note, ORPHANS)
        replay = Replay(switch, flow, tables, on_loss, on_orphan) if recopy.is_two_way else None
        self._replay = replay if replay and replay.has_common_columns else None

    def create_index(self) -> None:
        if self._replay:
            self._replay.create_index()

    @contextmanager
    def journaled(self) -> Iterator[None]:
        """Keep the journal during one attempt to switch."""
        if self._replay is None:
            yield
            return
        self.create_index()  # the hub may have stopped just after it had created the table
        try:
            self._recopy.has_triggers = self._replay.start()
            self._recopy.save(self._store)
            self._replay.compare()
            yield
        except (SchemaRefused, Unavailable):
            with suppress(SchemaRefused, Unavailable):  # then the next attempt drops them
                self._switch.drop_triggers(self._recopy.journal)
            raise

    def before_lock(self) -> None:
        if self._replay:
            self._replay.catch_up()

    def under_lock(self) -> None:
        if self._replay:
            if not self._recopy.has_triggers:
                self._replay.compare()
            self._replay.run()

    def after_switch(self) -> None:
        """MySQL may not have allowed the lock."""
        self.under_lock()
        if self._replay and self._recopy.has_triggers:
            self._replay.check()

    def _note(self, loss: str) -> None:
        if loss not in self._recopy.losses:
            self._recopy.losses.append(loss)
            self._recopy.save(self._store)
