"""Hub files for tables in real databases, and what an operator does."""

from crdtsync.hub.operations import actions, undo
from crdtsync.hub.operations.history import history
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.store import state
from tests.hub.helpers import rows, until


def child(columns, parent, action="CASCADE"):
    return f"FOREIGN KEY ({columns}) REFERENCES {parent} ON DELETE {action}"


def systems(**databases):
    return "".join(f"\n[systems.{name}]\n{db.settings}\n" for name, db in databases.items())


def flow(system, direction, extra="", entity="item", resource=""):
    lines = (
        f'system = "{system}"',
        f'entity = "{entity}"',
        f'direction = "{direction}"',
        'key = "id"',
        "backoff = 0.02",
    )
    return "\n".join(("\n[[flows]]", *lines, f'resource = "{resource or entity}"', extra, ""))


def changes(running, **selection):
    return history(running.pipeline.state, Selection(**selection))["changes"]


def latest(running, kind, **selection):
    """Wait for such a change, and return it."""
    until(lambda: any(change["kind"] == kind for change in changes(running, **selection)))
    return next(change for change in changes(running, **selection) if change["kind"] == kind)


def preview(running, **selection):
    with undo.plan(running.pipeline.state, Selection(**selection)) as plan:
        return plan.preview(0)


def kept(plan):
    """By system and table, the rows that come back."""
    return {(each["system"], each["table"]): each["rows"] for each in plan["kept"]}


def take_back(running, **selection):
    """Returns the undo's status, once all its rows are back."""
    store = running.pipeline.state
    with undo.plan(store, Selection(**selection)) as plan:
        id = undo.execute(store, plan, by="dana", wait=0)["id"]
    until(lambda: (now := undo.status(store, id))["status"] == "done" and not now["rows_wait"])
    return undo.status(store, id)


def reasons(found):
    return {line["key"]: line["reason"] for line in found["left_alone"]}


def answer(running, side):
    """Wait for a question, and return it."""
    until(lambda: rows(running, state.OPEN_CONFLICTS))
    (conflict,) = rows(running, state.OPEN_CONFLICTS)
    actions.resolve(running.pipeline.state, conflict["id"], by="dana", reason="As planned.", side=side)
    return conflict


def is_untroubled(running):
    return not rows(running, state.OPEN_CONFLICTS) and not rows(running, state.DEAD_LETTERS)
