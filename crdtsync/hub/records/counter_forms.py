"""Notes for which fields an entity's stored edits are parts of a sum, so that a change of the hub file can be seen."""

from __future__ import annotations

from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.spec import Entity
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

FORMS = state.ROOT + "counter-forms/"  # + entity


class Forms(Struct):
    sums: set[str]  # the counters as of the last switch that has ended
    mixed: set[str]  # the fields whose switch has begun, so that their records have either form

    def differences(self, entity: Entity) -> set[str]:
        """Return the fields whose edits may not be in the form that the entity's policies need."""
        return (self.sums ^ sums_of(entity)) | self.mixed


_decode = codec.decoder(Forms)


def sums_of(entity: Entity) -> set[str]:
    return {name for name, field in entity.fields.items() if field.merge == "sum"}


def load_forms(store: State, entity: Entity) -> Forms:
    """An entity with which no hub has started has nothing to switch."""
    return store.rows.load(FORMS + entity.name, _decode) or Forms(sums_of(entity), set())


def store_forms(store: State, entity: Entity, forms: Forms) -> None:
    store.rows.put(FORMS + entity.name, {"sums": sorted(forms.sums), "mixed": sorted(forms.mixed)})
