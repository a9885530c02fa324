"""Creates a record, at most once.

A creation is noted before it is sent.  If its answer is lost, it is repeated only with the same idempotency key, or
if a look-up does not find it and the API is not overdue with it.  Otherwise it becomes a dead letter, and only a
replay sends it again.
"""

from __future__ import annotations

import time
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from crdtsync.hub.connector import Result, Unavailable, Write
from crdtsync.hub.connectors.http.api import NotSent
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import refs
from crdtsync.hub.connectors.http.rest.creations import Creation, Creations
from crdtsync.hub.connectors.http.rest.ending import Ended
from crdtsync.hub.connectors.http.rest.finder import Finder
from crdtsync.hub.connectors.http.rest.reader import Reader
from crdtsync.hub.connectors.http.rest.sent_records import body_of, whole
from crdtsync.hub.connectors.http.rest.values import Record, digest
from crdtsync.hub.connectors.http.sender import ADVICE
from crdtsync.hub.connectors.httpclient import Response
from crdtsync.hub.kit import expressions, jsontext

IDEMPOTENCY_SECONDS = 23 * 3600  # APIs commonly keep such a key for a day
FORGOTTEN = "The hub was restored from a backup that lacks this record's creation"


class Created(NamedTuple):
    ref: str
    record: Record | None  # as the answer has it
    is_repeat: bool  # the answer may be that of the first attempt, which had other values


class Creator:
    def __init__(self, reader: Reader, finder: Finder, creations: Creations, timeout: float, *, is_read: bool) -> None:
        self._resource, self._pairs, self._finder, self._creations = reader.resource, reader.pairs, finder, creations
        self._flow, self._options, self._call = self._resource.flow, self._resource.options, self._resource.calls.create
        self._is_read, self._timeout = is_read, timeout

    def create(self, write: Write, *, may_be_forgotten: bool) -> Created | Result:
        """A look-up has not found the record.  Raises Unavailable and Ended.

        `may_be_forgotten`: a restored hub may have lost the note of an earlier creation, and its idempotency key.
        """
        record, earlier = whole(write, self._flow), self._creations.get(write.key)
        if may_be_forgotten and earlier is None:
            earlier = Creation(write.id, "", "", {}, 0, 0, is_open=False)
        body, target = body_of(record, record, self._flow), self._target(record)
        token, began = write.id, time.time()
        if is_repeat := earlier is not None and self._is_recognised(earlier):
            assert earlier is not None
            token, began = earlier.token, earlier.began
        elif earlier is not None:
            self._allow_repeat(write, record, earlier)
        creation = Creation(write.id, token, digest(record), self._marks(record), began, time.time())
        former = self._pairs.ref_of(write.key) if self._pairs else None
        if self._pairs is not None:
            self._pairs.forget(write.key)
        try:
            response = self._send(write.key, creation, earlier, target, body)
            if 200 <= response.status < 300 or response.status == 303:
                former = None
                return self._created(write, record, target, response, is_repeat=is_repeat)
            self._note_failure(write, creation, earlier, response)
            if self._resource.lacks_parent_of(target):
                self._creations.end(write.key)
                return Result("rejected", f"{self._flow.system} no longer has the parent of this record.")
        finally:
            if former is not None and self._pairs is not None and self._creations.get(write.key) is None:
                self._pairs.pair(write.key, former)  # a lapsed token may have hidden that record
        return self._resource.outcome(self._call, target, response)

    def withdraw(self, write: Write, ref: str) -> Result:
        """Take back a creation, since the look-up before it has missed the API's own record."""
        if self._pairs is not None:  # or its deletion would be taken for that of the hub's record
            self._pairs.separate(ref)
            self._pairs.forget(write.key)
        reason = f"{self._flow.system} has hidden a record with this `{self._finder.fields[0]}`, as for a bad token."
        if not 200 <= self._resource.send(self._resource.calls.delete, ref).status < 300:
            return Result(
                "rejected", f"{reason} Delete the second one there, {refs.id_in(ref)}, and replay this letter."
            )
        self._finder.forget_listing()
        return Result("retry", reason)

    def _target(self, record: Record) -> str:
        """The ref that fills the placeholders of the call."""
        own_id = str(search(self._options.id_field, record)) if self._options.accepts_ids else ""
        if (target := self._resource.id_under(record, own_id)) is None:
            reason = f"The record has no `{self._options.parent_field}`, and {self._flow.system} needs its parent."
            raise Ended(Result("rejected", reason))
        return target

    def _marks(self, record: Record) -> dict[str, str]:
        """See `Creation.marks`.  Where the hub sends null, an API may show a default."""
        if self._pairs is None:
            return {}
        mapped = [text for text in self._flow.map.values() if expressions.plain_path(text)]
        fields = self._finder.fields if self._finder.values_of(record) else mapped or map(_quoted, record)
        return {name: digest(value) for name in fields if (value := search(name, record)) is not None}

    def _send(self, key: str, creation: Creation, earlier: Creation | None, target: str, body: Record) -> Response:
        headers = {self._options.idempotency_header: creation.token} if self._options.idempotency_header else {}
        try:
            self._creations.begin(key, creation._replace(is_overdue=True))  # as a kill would leave it
        except Unavailable:
            self._restore(key, earlier)
            raise
        try:
            return self._resource.send(self._call, target, body, headers)
        except NotSent:
            self._restore(key, earlier)
            raise
        except Unavailable:
            self._creations.put(key, creation._replace(time=time.time(), is_overdue=True))
            raise

    def _restore(self, key: str, earlier: Creation | None) -> None:
        """The last attempt has had no effect."""
        if earlier is None:
            self._creations.end(key)
        else:
            self._creations.put(key, earlier)

    def _note_failure(self, write: Write, creation: Creation, earlier: Creation | None, response: Response) -> None:
        status = response.status
        if status in (502, 504) or (status == 503 and not response.retry_after):  # a proxy has lost the answer
            self._creations.put(write.key, creation._replace(time=time.time(), is_overdue=status != 503))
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
        remedy = "Set `unique` or `idempotency_header`"
        if self._finder.values_of(record) is not None:
            self._await_late_request(earlier)
            if self._options.accepts_ids:
                return
            if not self._finder.finds(self._resource.first_record()):
                remedy = "Correct `find`"
            elif earlier.is_overdue:
                remedy = "Set `idempotency_header` if the API has one"
            else:
                return
        # A system that is read gets a refused record again only if that has changed, or a person has asked for it.
        is_replay = earlier.content == digest(record) if self._is_read else write.forced
        if not earlier.is_open and earlier.write != write.id and is_replay:
            return
        self._creations.put(write.key, earlier._replace(write=write.id, content=digest(record), is_open=False))
        cause = "The answer to this record's creation was lost" if earlier.token else FORGOTTEN
        raise Ended(
            Result(
                "rejected",
                f"{cause}, so {self._flow.system} may have it already. Look "
                "there. If it is missing, replay this letter. If it is there and the hub has not recognised it, delete "
                f"it there first. {remedy}, so that the hub can find out by itself.",
            )
        )

    def _await_late_request(self, earlier: Creation) -> None:
        """The API may still be working on a request whose sender has gone."""
        if 0 < (seconds := earlier.time + self._timeout - time.time()) <= 2 * self._timeout:
            message = f"{self._flow.system} has not answered a creation. The hub waits, and then looks for it again."
            raise Unavailable(message, retry_after=seconds)

    def end_unanswered(self, write: Write, unanswered: Creation) -> None:
        """The record was deleted since."""
        if self._pairs is None:
            self._await_late_request(unanswered)
            self._creations.end(write.key)
        elif unanswered.is_open:
            self._creations.leave_to_person(write.key)
            reason = f"{self._flow.system} has not answered the creation of this record, so its id is unknown."
            raise Ended(Result("rejected", f"{reason} If it is there, delete it there. Then drop this letter."))

    def _created(
        self, write: Write, sent: Record, target: str, response: Response, *, is_repeat: bool
    ) -> Created | Result:
        resource, record = self._resource, self._resource.record_in(response, target)
        ref = resource.id_of(record) or self._unstated_ref(sent, response)
        if not ref and self._pairs is not None:
            self._creations.leave_to_person(write.key)
            reason = f"{self._flow.system} has created the record, but its answer has no id."
            raise Ended(Result("rejected", f"{reason} Set `record` and `id_field`, or `unique`."))
        if self._pairs is not None:
            self._pairs.pair(write.key, ref)
        self._creations.end(write.key)
        if not ref:
            return Result()
        self._finder.note(sent, ref)
        if self._options.accepts_ids and refs.id_in(ref) != target:
            reason = f"{self._flow.system} has created the record under its own id, {refs.id_in(ref)}."
            raise Ended(Result("rejected", f"{reason} Delete it there, and remove `accepts_ids`."))
        created = Created(ref, record, is_repeat)
        return self._with_stamp(write, created) if self._options.created_field else created

    def _with_stamp(self, write: Write, created: Created) -> Created:
        """The answer may have the time of creation more precisely than the API has stored it, so a read decides."""
        reading = self._resource.read_if_possible(created.ref)
        record = (reading and reading.record) or created.record
        ref = self._resource.ref_of(record) or created.ref
        if self._pairs is not None:
            self._pairs.pair(write.key, ref)
        return created._replace(ref=ref, record=record)

    def _unstated_ref(self, sent: Record, response: Response) -> str:
        """Find the ref of a new record that the response does not contain.  Return "" if nothing shows it."""
        if len(found := self._finder.find(sent, is_repeat=True)) == 1:
            return found[0]
        location = unquote(urlsplit(response.headers.get("location", "")).path.rstrip("/").rpartition("/")[2])
        return (location and self._resource.id_under(sent, location)) or ""


def _quoted(name: str) -> str:
    """The expression for a field."""
    return jsontext.dumps(name).decode()
