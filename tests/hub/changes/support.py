"""A hub with the source `erp`, and a flow that sends every change to `hook`.  Both systems are in memory."""

from crdtsync.hub.connector import Event
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import cursors
from tests.hub.helpers import flow, system, until

HOOK = "hook.item"
QUICK = "backoff = '1ms'\nbackoff_max = '5ms'\nbreaker_pause = '5ms'\n"


def hub_file(keys="", *, hub="", fields="", source="", kind="Log", nodes=""):
    """`keys` are those of the flow of changes.  With None, the file has no such flow."""
    changes = "" if keys is None else flow("hook", "out", f'deliver = "changes"\n{QUICK}{keys}')
    systems = system("erp", kind, nodes) + system("hook", "Log", nodes)
    return f"[hub]\n{hub}\n[entities.item.fields]\n{fields}\n{systems}{flow('erp', 'in', source)}{changes}"


def read_all(running, systems):
    rows = running.pipeline.state.rows
    until(lambda: rows.get(f"{state.POSITIONS}erp/stream") == len(systems["erp"].log))


def sent(running, systems):
    """(key, before, after) of all that the flow has sent, once it has caught up."""
    store, fingerprint = running.pipeline.state, running.pipeline.routes[HOOK].fingerprint
    read_all(running, systems)
    until(lambda: (cursor := cursors.load(store, HOOK, fingerprint)) and not cursors.lag(store, cursor).changes)
    return [(each.key, each.transition.before, None if each.deleted else each.data) for each in systems["hook"].writes]


def statuses(systems, key):
    return [write.data.get("status") for write in systems["hook"].writes if write.key == key]


def emit_page(systems, *events):
    """The hub reads them as one page."""
    erp = systems["erp"]
    for version, event in enumerate(events, len(erp.log) + 1):
        event.version = version
    erp.log.extend(events)


def put_statuses(systems, key, *values):
    emit_page(systems, *(Event("", {"id": key, "status": value}) for value in values))
