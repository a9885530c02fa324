"""Creates, updates and deletes the records of a resource, one request each.

A creation is noted before it is sent.  If its answer is lost, it is repeated only with the same idempotency key, or
after a look-up has not found it.  Otherwise it becomes a dead letter, and only a replay sends it again.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import unquote, urlsplit

from crdtsync.hub.connector import Notes, Result, Unavailable, Write
from crdtsync.hub.connectors.http.api import NotSent
from crdtsync.hub.connectors.http.calls import Call
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import shape
from crdtsync.hub.connectors.http.rest.creations import Creation, Creations
from crdtsync.hub.connectors.http.rest.finder import Finder
from crdtsync.hub.connectors.http.rest.reader import Reader
from crdtsync.hub.connectors.http.rest.resource import GONE, Reading, Record, Unreadable
from crdtsync.hub.connectors.http.rest.values import digest, has_value, overlaid, shows, with_value
from crdtsync.hub.connectors.http.sender import ADVICE, outcome
from crdtsync.hub.connectors.httpclient import Response
from crdtsync.hub.kit import expressions, jsontext
from crdtsync.hub.spec import Flow

IDEMPOTENCY_SECONDS = 23 * 3600  # APIs commonly keep such a key for a day
REPORTED_MAX = 1000
WHOLE_NUMBER = re.compile(r"0|[1-9][0-9]{0,17}")


class _Ended(Exception):
    """A write has its result before its request."""

    def __init__(self, result: Result) -> None:
        self.result = result


class Writer:
    def __init__(self, reader: Reader, flows: Sequence[Flow], notes: Notes, timeout: float) -> None:
        self._reader, self._resource, self._pairs = reader, reader.resource, reader.pairs
        self._flow, self._options, self._calls = self._resource.flow, self._resource.options, self._resource.calls
        self._finder, self._creations = Finder(self._resource), Creations(notes, self._flow)
        self._is_read, self._timeout = shape.is_read(self._flow, flows), timeout
        self._paths = [*self._flow.key_paths, *self._flow.map.values()]
        self._reported: dict[str, str] = {}  # by id, a digest of the record for which a write was last `stale`

    def write(self, write: Write) -> Result:
        """Raises Unavailable."""
        try:
            write = self._with_parents_ids(write)
            if write.ref:  # a read has shown the record
                self._creations.end(write.key)
            id = write.ref or self._locate(write)
            if write.deleted:
                return self._delete(write, id) if id else Result()
            if id and write.only_new:
                return Result("stale")
            if id and (result := self._update(write, id)):
                return result
            return self._create(write) if self._flow.creates else Result()
        except _Ended as end:
            return end.result
        except Unreadable as error:
            if not self._resource.shows_records():  # which raises if no record can be read
                raise
            return Result("retry", str(error))

    def _with_parents_ids(self, write: Write) -> Write:
        parts = {"data": write.data, "changed": write.changed, "known": write.known}
        for expression, pairs in self._reader.parents:
            for name, part in parts.items():
                if (key := search(expression, part)) is None:
                    continue
                if (id := pairs.id_of(str(key))) is None and name != "known":
                    reason = (
                        f"{expression} refers to {key}, which {self._flow.system} does not have. Deliver that first."
                    )
                    if pairs.is_copying and pairs.entity != self._flow.entity:
                        raise Unavailable(f"It waits for records of {pairs.entity}, which are being created.")
                    raise _Ended(Result("retry", reason))
                value = int(id) if id and WHOLE_NUMBER.fullmatch(id) else id
                parts[name] = with_value(part, expressions.plain_path(expression) or (), value)
        return replace(write, data=parts["data"], changed=parts["changed"], known=parts["known"])

    def _whole(self, write: Write) -> Record:
        """The record as it is created."""
        return write.data if self._pairs else overlaid(write.data, write.key_data, self._flow.key_paths)

    # -- finding the record

    def _locate(self, write: Write) -> str | None:
        """The id under which the API may have the record."""
        unanswered = self._creations.get(write.key)
        if self._pairs is not None and (id := self._pairs.id_of(write.key)):
            self._creations.end(write.key)
            return id
        if self._options.accepts_ids and self._calls.read:
            id = str(search(self._options.id_field, write.key_data))
            id = id if self._resource.read(id).record is not None else None
        else:
            id = self._look_up(write, unanswered)
        if id is not None:
            self._creations.end(write.key)
        elif write.deleted and unanswered:
            self._end_unanswered(write, unanswered)
        return id

    def _look_up(self, write: Write, unanswered: Creation | None) -> str | None:
        if (values := self._finder.values_of(self._whole(write))) is None:
            return None
        id = self._finder.find(values, is_repeat=unanswered is not None)
        if id is None or self._pairs is None:
            return id
        # In a resource that is read, a record that the hub has not created becomes a record of its own.
        owner = self._pairs.claim(write.key, id) if unanswered or not self._is_read else self._pairs.key_of(id)
        if owner == write.key:
            return id
        self._creations.end(write.key)
        reason = f"{self._flow.system} has another record with this `{self._options.unique}`, whose id is {id}."
        raise _Ended(Result("rejected", f"{reason} Change or delete one of the two."))

    def _end_unanswered(self, write: Write, unanswered: Creation) -> None:
        """The record was deleted since."""
        if self._pairs is None:
            self._await_late_request(unanswered)
            self._creations.end(write.key)
        elif unanswered.is_open:
            self._creations.leave_to_person(write.key)
            reason = f"{self._flow.system} has not answered the creation of this record, so its id is unknown."
            raise _Ended(Result("rejected", f"{reason} If it is there, delete it there. Then drop this letter."))

    # -- creating

    def _create(self, write: Write) -> Result:
        record, earlier = self._whole(write), self._creations.get(write.key)
        token, began = write.id, time.time()
        if is_repeat := earlier is not None and self._is_recognised(earlier):
            assert earlier is not None
            token, began = earlier.token, earlier.began
        elif earlier is not None:
            self._allow_repeat(write, record, earlier)
        fields = self._finder.fields if self._finder.values_of(record) else map(_quoted, record)
        marks = {name: digest(search(name, record)) for name in fields} if self._pairs else {}
        creation = Creation(write.id, token, digest(record), marks, began, time.time())
        if self._pairs is not None:
            self._pairs.forget(write.key)
        headers = {self._options.idempotency_header: token} if self._options.idempotency_header else {}
        own_id = str(search(self._options.id_field, record)) if self._options.accepts_ids else ""
        try:
            self._creations.begin(write.key, creation)
        except Unavailable:
            self._restore(write.key, earlier)
            raise
        try:
            response = self._resource.send(self._calls.create, own_id, record, headers)
        except NotSent:
            self._restore(write.key, earlier)
            raise
        except Unavailable:
            self._creations.put(write.key, creation._replace(time=time.time()))
            raise
        if 200 <= response.status < 300 or response.status == 303:
            return self._created(write, record, response, is_repeat=is_repeat)
        self._note_failure(write, creation, earlier, response)
        return self._outcome(self._calls.create, own_id, response)

    def _restore(self, key: str, earlier: Creation | None) -> None:
        """The last attempt has had no effect."""
        if earlier is None:
            self._creations.end(key)
        else:
            self._creations.put(key, earlier)

    def _note_failure(self, write: Write, creation: Creation, earlier: Creation | None, response: Response) -> None:
        status = response.status
        if status in (502, 504) or (status == 503 and not response.retry_after):  # a proxy has lost the answer
            self._creations.put(write.key, creation._replace(time=time.time()))
        elif status >= 500 and status != 503:  # it may have failed after its commit, but it has ended
            self._creations.put(write.key, creation._replace(time=0))
        elif earlier is not None and status >= 400 and status not in (*ADVICE, 409):  # it becomes a dead letter
            self._creations.put(write.key, creation._replace(time=earlier.time, is_open=False))
        else:
            self._restore(write.key, earlier)

    def _is_recognised(self, earlier: Creation) -> bool:
        """Whether the API would take a repeat for one."""
        is_recent = time.time() - earlier.began < IDEMPOTENCY_SECONDS
        return bool(self._options.idempotency_header) and earlier.is_open and is_recent

    def _allow_repeat(self, write: Write, record: Record, earlier: Creation) -> None:
        """Return only if the creation may be sent again.  A look-up has not found the record."""
        if self._finder.values_of(record) is not None:
            self._await_late_request(earlier)
            if self._options.accepts_ids or self._finder.finds(self._resource.first_record()):
                return
        # A system that is read gets a refused record again only if that has changed, or a person has asked for it.
        is_replay = earlier.content == digest(record) if self._is_read else write.forced
        if not earlier.is_open and earlier.write != write.id and is_replay:
            return
        self._creations.put(write.key, earlier._replace(write=write.id, content=digest(record), is_open=False))
        remedy = "Correct `find`" if self._finder.values_of(record) else "Set `unique` or `idempotency_header`"
        raise _Ended(
            Result(
                "rejected",
                f"The answer to this record's creation was lost, so {self._flow.system} may have it already. Look "
                "there. If it is missing, replay this letter. If it is there and the hub has not recognised it, delete "
                f"it there first. {remedy}, so that the hub can find out by itself.",
            )
        )

    def _await_late_request(self, earlier: Creation) -> None:
        """The API may still be working on a request whose sender has gone."""
        if 0 < (seconds := earlier.time + self._timeout - time.time()) <= 2 * self._timeout:
            message = f"{self._flow.system} has not answered a creation. The hub waits, and then looks for it again."
            raise Unavailable(message, retry_after=seconds)

    def _created(self, write: Write, sent: Record, response: Response, *, is_repeat: bool) -> Result:
        record, values = self._resource.record_in(response), self._finder.values_of(sent)
        location = unquote(urlsplit(response.headers.get("location", "")).path.rstrip("/").rpartition("/")[2])
        id = self._resource.id_of(record) or (values and self._finder.find(values, is_repeat=True)) or location
        if not id and self._pairs is not None:
            self._creations.leave_to_person(write.key)
            reason = f"{self._flow.system} has created the record, but its answer has no id."
            return Result("rejected", f"{reason} Set `record` and `id_field`, or `unique`.")
        if self._pairs is not None:
            self._pairs.pair(write.key, id)
        self._creations.end(write.key)
        if not id:
            return Result()
        self._finder.note(values, id)
        if self._options.accepts_ids and values != (id,):
            reason = f"{self._flow.system} has created the record under its own id, {id}."
            return Result("rejected", f"{reason} Delete it there, and remove `accepts_ids`.")
        if is_repeat:  # the answer may be that of the first attempt, which had other values
            return self._update(write, id) or Result("retry", "The new record has gone again.")
        return self._applied(id, record)

    # -- updating and deleting

    def _update(self, write: Write, id: str) -> Result | None:
        """None if the record has to be created."""
        is_partial = self._calls.update.method != "PUT" if self._options.partial is None else self._options.partial
        is_nested = any(isinstance(value, dict) for value in write.changed.values())
        present, etag = None, ""
        if self._calls.read and (self._is_read or is_nested or not is_partial):
            reading = self._resource.read(id)
            if reading.record is None:
                return self._gone(write, reading)
            if result := self._without_request(write, reading):
                return result
            present, etag = reading.record, reading.etag
        if not is_partial:
            base = self._whole(write) if present is None else present
        else:
            nested = {path[0] for text in self._paths if len(path := expressions.plain_path(text) or ()) > 1}
            base = {name: value for name, value in (present or {}).items() if name in nested & write.changed.keys()}
        asked, record = time.time(), overlaid(base, write.changed, self._paths)
        response = self._resource.send(self._calls.update, id, record, {"if-match": etag} if etag else None)
        if etag and response.status == 412:
            if (reading := self._resource.read(id)).etag != etag:
                result = None if reading.record is None else self._without_request(write, reading)
                return result or Result("retry", f"The record {id} has changed between the hub's read and its write.")
            response = self._resource.send(self._calls.update, id, record)  # the ETag is not the API's, but a proxy's
        if 200 <= response.status < 300:
            return self._applied(id, self._resource.record_in(response))
        if response.status not in GONE:
            return self._outcome(self._calls.update, id, response)
        absent = Reading(id, None, self._resource.time_of_absence(response, asked))
        reading = self._resource.read(id) if self._calls.read else absent
        if reading.record is not None:
            return Result("rejected", f"`update` answered {response.status} for the record {id}, which exists.")
        if not (self._calls.read or all(event.deleted for event in self._reader.fetch([id]))):
            return Result("rejected", f"`update` answered {response.status} for the record {id}, which is listed.")
        return self._gone(write, reading)

    def _without_request(self, write: Write, reading: Reading) -> Result | None:
        """The result of an update that the API has got already, or that would overwrite an edit that is news."""
        assert reading.record is not None
        if not self._is_read:
            return None
        record, event = reading.record, self._reader.event(reading)
        if event.deleted:
            return None if write.ref is None else Result("stale", event=event)
        if all(name in record and has_value(record[name], value) for name, value in write.changed.items()):
            return Result(event=event)
        # A value that only differs in its form is reported once, and then the hub has seen it.
        state = digest([record.get(name) for name in write.known])
        if shows(record, write.known) or self._reported.get(reading.id) == state:
            return None
        if len(self._reported) >= REPORTED_MAX:
            self._reported.clear()
        self._reported[reading.id] = state
        return Result("stale", event=event)

    def _gone(self, write: Write, reading: Reading) -> Result | None:
        if write.ref is None:
            return None
        if self._resource.shows_records():
            return Result("stale", event=self._reader.event(reading))
        reason = f"{self._flow.system} has neither this record nor any other."
        return Result("retry", f"{reason} Check the credentials, or decide about its deletion in `hub conflicts`.")

    def _applied(self, id: str, record: Record | None) -> Result:
        if not self._is_read:
            return Result()
        if record is not None and self._resource.id_of(record) == id:
            return Result(event=self._reader.event(Reading(id, record, time.time())))
        reading = self._resource.read(id) if self._calls.read else None
        return Result(event=self._reader.event(reading) if reading and reading.record is not None else None)

    def _delete(self, write: Write, id: str) -> Result:
        response = self._resource.send(self._calls.delete, id)
        if response.status in GONE:
            # A repeat gets this answer, and so does a wrong path.
            reading = self._resource.read(id) if self._calls.read else None
            if reading and reading.record is not None and not self._resource.is_deleted(reading.record):
                return Result("rejected", f"`delete` answered {response.status} for the record {id}, which exists.")
        elif not 200 <= response.status < 300:
            return self._outcome(self._calls.delete, id, response)
        if self._pairs is not None:
            self._pairs.forget(write.key)
        return Result()

    def _outcome(self, call: Call, id: str, response: Response) -> Result:
        advice = ADVICE | {405: f"It does not take {call.method}. Check `create`, `update` and `delete`"}
        if response.status == 403 and id and self._resource.shows_records():  # only this record is protected
            del advice[403]
        return outcome(self._resource.url(call, id), response, advice)


def _quoted(name: Any) -> str:
    """The expression for a field."""
    return jsontext.dumps(name).decode()
