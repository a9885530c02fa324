"""Has the running hubs read their files again, and reports what each has made of it."""

from __future__ import annotations

from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.reading import Row, wait_until
from crdtsync.hub.operations.status import heartbeats
from crdtsync.hub.store import sites
from crdtsync.hub.store.logs import reloads
from crdtsync.hub.store.logs.reloads import Outcome
from crdtsync.hub.store.state import State

UNFINISHED = ("waiting", "reloading")
OF_SITES = {"applied": "following", "stopped": "away", "silent": "away"}


def reload(store: State, *, wait: float = 120) -> list[Row]:
    """Ask every hub to read the file that it was started with, and wait up to `wait` seconds for the outcomes.

    Returns a row for each node that has had a hub, with `node`, `state`, `file`, `changes` and `error`.  The states:

    - `applied`, or `refused`, after which the hub goes on as it was;
    - `started`: it has been restarted meanwhile, and has read its file then;
    - `waiting` or `reloading`: it has not finished in time, and goes on;
    - `stopped` or `silent`: it reads its file when it starts, or when the request reaches it;
    - `following` or `away`: it is an invited site, and takes the office's file now, or when it is back;
    - `unsupported`: its release cannot reload.

    Raises Rejected if no hub is running.
    """
    if not any(beat["state"] == "running" for beat in heartbeats(store).values()):
        raise Rejected("No hub is running.", hint="A hub reads its file when it starts: crdtsync start DIR --hub FILE")
    request = reloads.request(store)
    rows: list[Row] = []

    def is_over() -> bool:
        answers = {request, reloads.last_request(store)}  # a later request stands for this one too
        rows[:] = [_row(node, beat, answers) for node, beat in heartbeats(store).items()]
        return not any(row["state"] in UNFINISHED for row in rows)

    wait_until(store.clock, is_over, store.clock.monotonic() + wait)
    invited = sites.load_all(store)
    for row in (row for row in rows if row["node"] in invited):
        row["state"] = OF_SITES.get(row["state"], row["state"])
    return rows


def _row(node: str, beat: Row, requests: set[str]) -> Row:
    outcome = Outcome.of_heartbeat(beat)
    row = {"node": node, "state": beat["state"], "file": outcome and outcome.path, "changes": [], "error": ""}
    if beat["state"] != "running":
        return row
    if outcome is None:
        return row | {"state": "unsupported"}
    if outcome.request not in requests:
        return row | {"state": "waiting"}
    return row | {"state": outcome.state, "changes": outcome.changes, "error": outcome.error}
