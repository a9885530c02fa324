"""The rows of one saga.  They are in the records' bucket, so a node that has a flow's position has its answers too.

A coordinator that is cut off can go on for a moment, and its rows arrive after those of its successor.  No call has
followed from them, since a call waits for a standby.  So each coordinator takes a higher number, its *epoch*.  A run
is a multi-value register, and the value with the highest epoch counts, whatever the clocks say.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Any, Literal

import msgspec
from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.stages.sagas.runs import Action, Call, Doubt, Run
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

RUNS = state.ROOT + "saga-runs/"  # + saga/key of the record
ANSWERS = state.ROOT + "saga-answers/"  # + saga/id, until the coordinator has applied it
REQUESTS = state.ROOT + "saga-requests/"  # + saga/id, likewise
SENT = state.ROOT + "saga-sent/"  # + idempotency key: since when the service may have a call that is still awaited
RELATED = state.ROOT + "saga-related/"  # see `related.py`
EPOCHS = state.ROOT + "saga-epochs/"  # + saga: [number, node] of its latest coordinator
TRIGGERS = state.ROOT + "saga-triggers/"  # + saga: see `triggers.py`
FIELDS = state.ROOT + "saga-fields/"  # + saga: see `known_fields.py`
OUTLINES = state.ROOT + "saga-outlines/"  # + saga: see `changes.py`


class Answer(Struct):
    """A service's answer to a call.  If `call` is None, it is a person's decision to start a held record."""

    key: str
    call: Call | None = None
    refusal: str = ""

    @property
    def id(self) -> str:
        return self.call.id if self.call else state.digest(self.key)


class Request(Struct):
    """Carries a person's decision about a run to its coordinator, or a flow's reason not to make its call."""

    key: str
    stage: str  # of the run, as the sender has seen it
    what: Action | Doubt | Literal["withdrawn"]
    by: str = ""  # the person; empty if it is from a flow


_decode_run, _decode_answer, _decode_request = codec.decoder(Run), codec.decoder(Answer), codec.decoder(Request)


class SagaRows:
    def __init__(self, store: State, saga: str) -> None:
        self._store, self._saga = store, saga
        self.runs_prefix, self.answers_prefix = f"{RUNS}{saga}/", f"{ANSWERS}{saga}/"
        self.requests_prefix = f"{REQUESTS}{saga}/"

    def versions(self, key: str) -> list[Run]:
        """Return a run's stored values.  There are several if two coordinators have written it concurrently."""
        return list(map(_decode_run, self._store.bucket.mvregister(self.runs_prefix + key).values))

    def run(self, key: str) -> Run | None:
        return latest(self.versions(key))

    def put_run(self, key: str, run: Run) -> None:
        self._store.bucket.mvregister(self.runs_prefix + key).set(msgspec.msgpack.encode(run))

    def remove_runs(self, keys: Iterable[str]) -> None:
        with self._store.bucket.batch():
            for key in keys:
                self._store.bucket.mvregister(self.runs_prefix + key).clear()

    def keys(self, after: str = "") -> Iterator[str]:
        """Yield the keys of the records that have a run, in order."""
        names = self._store.bucket.keys(self.runs_prefix, self.runs_prefix + after if after else "")
        return (name.removeprefix(self.runs_prefix) for name in names)

    def answers(self, most: int) -> list[Answer]:
        return [_decode_answer(item.value) for item in islice(self._store.bucket.items(self.answers_prefix), most)]

    def answer_row(self, answer: Answer) -> tuple[str, Any]:
        """Return the key and the value of the row that stores an answer."""
        return self.answers_prefix + answer.id, msgspec.to_builtins(answer)

    def is_answered(self, call: Call) -> bool:
        return self._store.rows.get(self.answers_prefix + call.id) is not None

    def remove_answers(self, answers: Iterable[Answer]) -> None:
        self._store.rows.delete_all(self.answers_prefix + answer.id for answer in answers)

    def requests(self, most: int) -> list[Request]:
        return [_decode_request(item.value) for item in islice(self._store.bucket.items(self.requests_prefix), most)]

    def put_request(self, request: Request) -> None:
        self._store.rows.put(
            self._request_row(request.key, request.stage, bool(request.by)), msgspec.to_builtins(request)
        )

    def has_request(self, key: str, stage: str) -> bool:
        rows = [self._request_row(key, stage, is_decision) for is_decision in (False, True)]
        return any(self._store.rows.get(row) is not None for row in rows)

    def remove_requests(self, requests: Iterable[Request]) -> None:
        self._store.rows.delete_all(self._request_row(each.key, each.stage, bool(each.by)) for each in requests)

    def _request_row(self, key: str, stage: str, is_decision: bool) -> str:
        return self.requests_prefix + state.digest(key, stage, is_decision)

    def take_epoch(self) -> tuple[int, str]:
        """Return this node's epoch, which is above that of every earlier coordinator that it knows of."""
        number, node = self._store.rows.get(EPOCHS + self._saga, (0, ""))
        if node != self._store.writer:
            number += 1
            self._store.rows.put(EPOCHS + self._saga, (number, self._store.writer))
        return number, self._store.writer


def latest(versions: list[Run]) -> Run | None:
    return max(versions, key=attrgetter("epoch"), default=None)
