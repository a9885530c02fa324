"""What the status and `forget` say about sagas."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.life_cycles import LifeCycles, describe_wait
from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.stages.sagas.runs import STATES
from crdtsync.hub.stages.sagas.storage import SagaRows
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert
from crdtsync.hub.tasks.lifecycle.waits import Waiting

UNTIL_ANSWERED = "The hub repeats them until their service answers."
REPAIR_SERVICE = "Find out why the service does not answer these calls. See: crdtsync hub dlq list"


def status(hub: Description, tasks: dict[str, Row], now: float) -> list[Row]:
    """One row for each saga, from the `tasks` of the node that merges.

    The counts in `states` are None until that node has counted them.  `steps` says how many sagas are at each, also at
    one that has left the file.  `unfinished` lists the oldest.  `overdue` counts the steps that are repeated past
    their timeout.
    """
    found = []
    for name, entity in hub.entities.items():
        if not entity.saga_of:
            continue
        task = tasks.get(f"saga/{name}", {})
        report, waiting = task.get("saga", {}), Waiting.of_task(task)
        unfinished = [
            {"key": key, "state": state, "step": step, "started": instant(began), "age": round(max(now - began, 0), 3)}
            for key, state, step, began in report.get("oldest", ())
        ]
        found.append({
            "name": name, "entity": entity.saga_of, "states": report.get("states") or dict.fromkeys(STATES),
            "steps": _steps(report), "unfinished": unfinished, "overdue": report.get("overdue", 0),
            "waiting_for": waiting and describe_wait(waiting, now, now),
        })  # fmt: skip
    return found


def _steps(report: Row) -> list[Row]:
    def row(name: str, system: str | None, has_compensation: bool | None) -> Row:
        return {"name": name, "system": system, "has_compensation": has_compensation, "running": 0, "compensating": 0}

    steps = {step[0]: row(*step) for step in report.get("steps", ())}
    for name, state, count in report.get("at_steps", ()):
        steps.setdefault(name, row(name, None, None))[state] = count
    return list(steps.values())


def warnings(sagas: list[Row], life_cycles: LifeCycles) -> Iterator[Alert]:
    for row in sagas:
        if (wait := row["waiting_for"]) is not None and wait["overdue"]:
            yield life_cycles.overdue(f"The saga {row['name']}", wait)
        if row["overdue"]:
            text = f"Steps of {row['name']} that have timed out, and have no compensation: {row['overdue']:,}."
            yield alerts.WAITING.alert(f"{text} {UNTIL_ANSWERED}", subject=row["name"], remedy=REPAIR_SERVICE)


def awaiting_replay(letters: list[Row]) -> Iterator[Alert]:
    """Each is a cause of its own, so that it is sent even while other dead letters wait."""
    counts = Counter((row["entity"], row["saga"]["call"] is None) for row in letters if row["kind"] == "delivery")
    for (name, is_held), count in counts.items():
        if is_held:
            yield alerts.DEAD_LETTERS.alert(f"Records that {name} holds for a person: {count:,}.", "", f"{name}/held")
        else:
            text = f"Compensations of {name} that have failed, so their steps may be in effect: {count:,}."
            yield alerts.DEAD_LETTERS.alert(text, "", f"{name}/failed")


def erasures(store: State, hub: Description, entity: str, key: str) -> Iterator[Row]:
    """The rows of `forget` for the sagas that have run for a record."""
    for name in (name for name, each in hub.entities.items() if each.saga_of == entity):
        runs = [run for run in SagaRows(store, name).versions(key) if run.id]
        if not runs:
            continue
        state = "pending" if any(run.values or run.personal for run in runs) else "erased"
        detail = f"The saga's copy of the record. Its state stays as {name}:{key}."
        yield {"place": name, "flow": "", "status": state, "detail": detail}
        for flow in (flow for flow in hub.flows_about(name) if flow.is_saga):
            detail = "The saga may have sent the record to this service. Erase it there."
            yield {"place": flow.system, "flow": flow.name, "status": "manual", "detail": detail}
