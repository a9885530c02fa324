"""What the status and `forget` say about sagas, and the decisions that a person can make about one."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterable, Iterator

from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.operations.description import Description, describe
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.letter_causes import shown_key
from crdtsync.hub.operations.life_cycles import LifeCycles, describe_wait
from crdtsync.hub.operations.reading import Row, instant, wait_until
from crdtsync.hub.stages.sagas.runs import STATES, Action, Run
from crdtsync.hub.stages.sagas.storage import OUTLINES, Request, SagaRows
from crdtsync.hub.store.state import State, short_digest
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert
from crdtsync.hub.tasks.lifecycle.waits import Waiting

UNTIL_ANSWERED = "The hub repeats them until their service answers."
DECIDE = "Ask the service whether the call was done. Then run: crdtsync hub saga retry|skip|compensate"


def status(hub: Description, tasks: dict[str, Row], now: float) -> list[Row]:
    """One row for each saga, from the `tasks` of the node that merges.

    The counts in `states` are None until that node has counted them.  `steps` says how many sagas are at each, also at
    one that has left the file.  `unfinished` lists the oldest.  `overdue` counts the steps that are repeated past
    their timeout.  `stuck` lists the latest of those, and of the sagas that are held at a call, with their `doubt`.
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
        stuck = [
            {"key": key, "label": f"{name}:{shown_key(hub, name, key)}", "step": step, "doubt": doubt}
            for key, step, doubt in report.get("stuck", ())
        ]
        found.append({
            "name": name, "entity": entity.saga_of, "states": report.get("states") or dict.fromkeys(STATES),
            "steps": _steps(report), "unfinished": unfinished, "overdue": report.get("overdue", 0),
            "stuck": stuck,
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
            names = [f"{each['label']} at {each['step']}" for each in row["stuck"] if not each["doubt"]]
            text += f" They include {listed(names[:3])}." if names else ""
            yield alerts.WAITING.alert(f"{text} {UNTIL_ANSWERED}", subject=row["name"], remedy=f"{DECIDE} SAGA:KEY")
        for each in (each for each in row["stuck"] if each["doubt"]):
            name = f"{row['name']}:{each['key']}"
            text = f"{name} is held. {each['doubt']} {DECIDE} {shlex.quote(name)}"
            outward = f"{each['label']} is held. {each['doubt']}"
            yield alerts.QUESTION.alert(text, "", short_digest(name), f"{DECIDE} SAGA:KEY", outward=outward)


def awaiting_replay(letters: list[Row]) -> Iterator[Alert]:
    """Count each saga's held records and failed compensations."""
    counts = Counter((row["entity"], row["saga"]["call"] is None) for row in letters if row["kind"] == "delivery")
    for (name, is_held), count in counts.items():
        if is_held:
            yield alerts.DEAD_LETTERS.alert(f"Records that {name} holds for a person: {count:,}.", "", f"{name}/held")
        else:
            text = f"Compensations of {name} that have failed, so their steps may be in effect: {count:,}."
            yield alerts.DEAD_LETTERS.alert(text, "", f"{name}/failed")


def erasures(store: State, hub: Description, entity: str, key: str) -> Iterator[Row]:
    """The rows of `forget` for the sagas that have run for a record, or may have had it as a related one."""
    for name in (name for name, outline in store.rows.items(OUTLINES) if entity in outline.get("related", ())):
        detail = "The saga's services, and its unfinished runs, may have the record's fields that are not personal."
        yield {"place": name, "flow": "", "status": "manual", "detail": detail}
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


def decide(store: State, names: Iterable[str], action: Action, *, by: str, wait: float = 10) -> list[Row]:
    """Decide about sagas with names such as `checkout:7`, or about none if one does not allow the action.

    After up to `wait` seconds, it returns for each its `state`, its `step`, and what became of the `decision`:
    `applied`, `queued`, or `outdated` if the saga had moved on.  Raises NotFound and Rejected.
    """
    hub, asked = describe(store), {}
    for name in names:
        saga, _, key = name.partition(":")
        rows = SagaRows(store, saga)
        if not (key and saga in hub.entities and hub.entities[saga].saga_of) or (run := rows.run(key)) is None:
            raise NotFound(f"There is no saga {name}.", hint="Name the saga and its record's key, as in checkout:7.")
        if obstacle := _obstacle(run, action):
            raise Rejected(f"{name} is {run.shown_state}. {obstacle}", hint="")
        asked[name] = rows, key, run
    for rows, key, run in asked.values():
        rows.put_request(Request(key, run.stage, action, by or "a person"))
    store.node.sync()

    def outcomes() -> list[Row]:
        return [{"saga": name} | _outcome(*each) for name, each in asked.items()]

    deadline = store.clock.monotonic() + wait
    wait_until(store.clock, lambda: all(row["decision"] != "queued" for row in outcomes()), deadline)
    return outcomes()


def _obstacle(run: Run, action: Action) -> str:
    if run.state == "running":
        return ""
    if run.state == "compensating" or (run.failed and not run.hold):
        return "Retry or skip its compensation." if action == "compensate" else ""
    if not run.hold and run.state != "skipped":
        return "It has no call left to decide about."
    if not run.matches:
        return "Its record does not match `where`, or matches `cancel_when`."
    return "It has not started. Start it with `retry`, or `skip` it." if action == "compensate" else ""


def _outcome(rows: SagaRows, key: str, before: Run) -> Row:
    is_queued, run = rows.has_request(key, before.stage), rows.run(key) or before
    decision = "applied" if run.decisions > before.decisions else "queued" if is_queued else "outdated"
    return {"decision": decision, "state": run.shown_state, "step": run.call.step.name if run.call else ""}
