"""Updates and deletes a record that the API is thought to have.

A ref may be outdated, since the record may be gone and another may have its id.  So the record is read first, wherever
the API allows that, and one with another key is never deleted.
"""

from __future__ import annotations

import time

from crdtsync.hub.connector import Notes, Result, Write
from crdtsync.hub.connectors.http.calls import Call
from crdtsync.hub.connectors.http.poller import NoListing
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import absence, refs, shape
from crdtsync.hub.connectors.http.rest.deletions import Deletions
from crdtsync.hub.connectors.http.rest.ending import Ended
from crdtsync.hub.connectors.http.rest.finder import Finder
from crdtsync.hub.connectors.http.rest.preconditions import Preconditions
from crdtsync.hub.connectors.http.rest.reader import Reader
from crdtsync.hub.connectors.http.rest.resource import GONE, Reading
from crdtsync.hub.connectors.http.rest.sent_records import body_of, whole
from crdtsync.hub.connectors.http.rest.values import Record, digest, has_value, overlaid, shows
from crdtsync.hub.connectors.httpclient import Response
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.spelling import plain_form
from crdtsync.support.clock import Clock

REPORTED_MAX = 1000


class Editor:
    def __init__(self, reader: Reader, finder: Finder, notes: Notes, clock: Clock, *, is_read: bool) -> None:
        self._reader, self._resource, self._pairs, self._finder = reader, reader.resource, reader.pairs, finder
        self._flow, self._options, self._calls = self._resource.flow, self._resource.options, self._resource.calls
        self._preconditions, self._is_read = Preconditions(self._resource, clock), is_read
        self._deletions = Deletions(notes, self._flow)
        self._paths = [*self._flow.key_paths, *self._flow.map.values()]
        self._reported: dict[str, str] = {}  # by ref, a digest of the record for which a write was last `stale`

    # -- updating

    def update(self, write: Write, ref: str) -> Result | None:
        """None if the record has to be created.  Raises Unavailable and Ended."""
        if self._pairs is not None and self._pairs.has_lost(write.key, ref):
            return self._gone(write, Reading(ref, None, time.time(), is_replaced=True))
        reading = self._resource.read(ref) if self._calls.read and self._needs_read(write, ref) else None
        if reading is not None and self._takes_values(write, reading):
            self._resource.require_login(reading, self._resource.api.login_number)
        self._require_same_record(write, ref, reading)
        if reading is not None:
            if reading.record is None:
                return self._gone(write, reading)
            if self._is_another(write, ref, reading.record) and not self._looks_renamed(write, reading.record):
                return self._update_by_key(write, ref)
            if result := self._without_request(write, reading):
                return result
        self._require_same_parent(write, ref)
        response = self._preconditions.send(self._calls.update, ref, self._body(write, reading), reading)
        if 200 <= response.status < 300:
            return self.applied(write, ref, self._resource.record_in(response, ref))
        if response.status == 412 and reading is not None and reading.etag:
            later = self._preconditions.read_after_refusal(reading)
            return (later.record is not None and self._without_request(write, later)) or self._changed(reading, later)
        if response.status not in GONE:
            return self._outcome(self._calls.update, ref, response)
        if (reading := self._resource.read_anyhow(ref)).record is not None:
            return self._exists("update", ref, response)
        return self._gone(write, reading)

    @property
    def _is_partial(self) -> bool:
        return self._calls.update.method != "PUT" if self._options.partial is None else self._options.partial

    def _needs_read(self, write: Write, ref: str) -> bool:
        is_nested = any(isinstance(value, dict) for value in write.changed.values())
        may_differ = bool(refs.stamp_in(ref)) or self._preconditions.are_required
        return self._is_read or is_nested or may_differ or not self._is_partial

    def _takes_values(self, write: Write, reading: Reading) -> bool:
        """Whether what was read may become an edit, or be sent back with a token that has replaced a lapsed one."""
        if reading.record is None:
            return False
        is_news = self._resource.is_deleted(reading.record) or not shows(reading.record, write.known)
        is_sent_back = not self._is_partial or any(isinstance(value, dict) for value in write.changed.values())
        return (self._is_read and is_news) or (is_sent_back and self._resource.api.logs_in)

    def _body(self, write: Write, reading: Reading | None) -> Record:
        present, record = reading and reading.record, whole(write, self._flow)
        if not self._is_partial:
            base = present or record
        else:
            nested = {path[0] for text in self._paths if len(path := expressions.plain_path(text) or ()) > 1}
            base = {name: value for name, value in (present or {}).items() if name in nested & write.changed.keys()}
        return body_of(overlaid(base, write.changed, self._paths), record, self._flow)

    def _without_request(self, write: Write, reading: Reading) -> Result | None:
        """The result of an update that the API has got already, or that would overwrite an edit that is news."""
        assert reading.record is not None
        if not self._is_read:
            return None
        record, event = self._reader.with_null_references(reading.record), self._reader.event(reading)
        if event.deleted:
            return None if write.ref is None else Result("stale", event=event)
        if all(name in record and has_value(record[name], value) for name, value in write.changed.items()):
            return Result(event=event)
        # A value that only differs in its form is reported once, and then the hub has seen it.
        state = digest([record.get(name) for name in write.known])
        if shows(record, write.known) or self._reported.get(reading.ref) == state:
            return None
        if len(self._reported) >= REPORTED_MAX:
            self._reported.clear()
        self._reported[reading.ref] = state
        return Result("stale", event=event)

    def _require_same_record(self, write: Write, ref: str, reading: Reading | None) -> None:
        """It also notes the values that the update gives the record, which an earlier attempt may have done."""
        reused_ids, system = self._reader.reused_ids, self._flow.system
        if reading is None and reused_ids.is_watched(ref, write.changed):
            reading = self._resource.read_if_possible(ref)
        record = (reading and reading.record) or {}
        if not reused_ids.is_doubtful(ref, record):
            reused_ids.accept(ref, record)
            reused_ids.accept(ref, overlaid(record, write.changed, self._paths))
            return
        reused_ids.accept(ref, write.changed)
        if not reused_ids.is_doubtful(ref, record):
            return
        if self._is_read:
            reason = f"The record {ref} of {system} may be another one by now, and was not changed."
            raise Ended(Result("rejected", f"{reason} Decide that with the dead letter of its event.", curable=True))
        self._require_replay(write, ref, f"delete the row, which leaves {system} as it is, and insert it again")
        reused_ids.confirm(ref, record)

    def _require_replay(self, write: Write, ref: str, remedy: str) -> None:
        """Ask whether the id was used again, unless the write is the replay of that question's letter."""
        if write.forced and self._reader.reused_ids.has_asked(ref, deleted=write.deleted):
            return
        self._reader.reused_ids.ask(ref, write)
        reason = (
            f"The record {ref} of {self._flow.system} may be another one by now, since a field that identifies it has "
            f"changed. It was left as it is. If it is the same, replay this letter. If it is another, {remedy}."
        )
        raise Ended(Result("rejected", reason))

    def _require_same_parent(self, write: Write, ref: str) -> None:
        field = self._options.parent_field
        if field in write.changed and self._resource.parent_of(write.changed) != refs.parent_and_id(ref)[0]:
            reason = f"{self._flow.system} has the record under its parent's path, so `{field}` cannot change."
            raise Ended(Result("rejected", f"{reason} Change it back, or delete the record and create it again."))

    def _looks_renamed(self, write: Write, record: Record) -> bool:
        """For a record with another key: whether at least half of its other values are those that the hub knows."""
        expected, paths = write.data | write.known, self._flow.map.values()
        pairs = [(search(text, record), search(text, expected)) for text in paths]
        pairs += [] if paths else [(record[name], value) for name, value in expected.items() if name in record]
        same = [shows(found, value) for found, value in pairs if value is not None]
        return write.ref is not None and 2 * sum(same) >= len(same)

    def _update_by_key(self, write: Write, ref: str) -> Result | None:
        """Like `update`, when another record has the ref."""
        if found := self._other_with_key(write, ref):
            return self.update(write, found)
        if write.ref is None:  # the look-up was outdated
            return None
        reason = (
            f"The record {ref} of {self._flow.system} now has another key and other values, so it may be another one, "
            "and was not changed. If it is the same, replay this letter. If the API uses ids again, set "
            "`created_field`."
        )
        raise Ended(Result("rejected", reason))

    def applied(self, write: Write, ref: str, record: Record | None) -> Result:
        """The result of a write that has succeeded.  `record` is the one in its answer.

        An answer that lacks written fields, such as one with only the id, does not show whether they were stored.
        """
        is_stamped = not self._options.created_field or search(self._options.created_field, record) is not None
        if not (is_stamped and self._resource.id_of(record) == refs.id_in(ref)):
            record = None
        reading = Reading(ref, record, time.time())
        is_whole = record is not None and all(name in record for name, value in write.changed.items() if value)
        if not is_whole and self._calls.read and self._is_read:
            later = self._resource.read(ref)
            reading = reading if later.record is None else later
        return Result(event=None if reading.record is None else self._reader.event(reading))

    def _gone(self, write: Write, reading: Reading) -> Result | None:
        if not reading.is_replaced:
            is_sure = absence.login_works(self._resource, is_read=self._is_read)
            if not is_sure and write.ref is not None:
                return self._unproven("or decide about its deletion in `hub conflicts`")
            if self._shows_again(reading.ref):
                return Result("retry", f"{self._flow.system} has answered 404 for a record that it has.")
        return None if write.ref is None else Result("stale", event=self._reader.event(reading))

    # -- deleting

    def delete(self, write: Write, ref: str) -> Result:
        """Raises Unavailable and Ended."""
        if self._pairs is not None and self._pairs.has_lost(write.key, ref):
            return self._deleted(write)
        reading = self._read_before_deletion(write, ref)
        if reading is not None and reading.record is None:
            if reading.is_replaced:
                return self._deleted(write)
            if self._is_read:
                return self._confirm_deletion(write, ref)
        elif reading is not None and reading.record is not None and self._is_another(write, ref, reading.record):
            found = self._other_with_key(write, ref)
            return self.delete(write, found) if found else self._deleted(write)
        reused_ids = self._reader.reused_ids
        if reading and reading.record and self._pairs and reused_ids.is_doubtful(ref, reading.record):
            if self._is_read or reused_ids.has_asked(ref, deleted=False):  # the deletion is the answer
                self._pairs.separate(ref)
                reused_ids.forget(ref)
                return Result()
            self._require_replay(write, ref, "drop this letter")
        was_sent = self._deletions.add(write)
        response = self._preconditions.send(self._calls.delete, ref, None, reading)
        if 200 <= response.status < 300:
            return self._deleted(write, reading)
        if not was_sent and response.status < 500:
            self._deletions.remove(write)
        if response.status == 412 and reading is not None and reading.etag:
            return self._changed(reading, self._preconditions.read_after_refusal(reading))
        if response.status not in GONE:
            return self._outcome(self._calls.delete, ref, response)
        later = self._resource.read_if_possible(ref)  # a wrong path gets this answer too
        if later is not None and later.record is not None and not self._resource.is_deleted(later.record):
            return self._exists("delete", ref, response)
        return self._deleted(write) if response.status == 410 else self._confirm_deletion(write, ref)

    def _read_before_deletion(self, write: Write, ref: str) -> Reading | None:
        """None if that is not possible, or would take a listing that is not needed."""
        if self._calls.read is not None:
            return self._resource.read(ref) if self._is_read else self._resource.read_if_possible(ref)
        is_in_doubt = write.ref is not None and not shape.is_keyed_by_id(self._flow)
        if refs.stamp_in(ref) or (is_in_doubt and ref not in self._finder.find(whole(write, self._flow))):
            return self._resource.read_anyhow(ref)
        return None

    def _confirm_deletion(self, write: Write, ref: str) -> Result:
        """The API has answered that it lacks the record."""
        if self.was_deletion_sent(write):
            return self._deleted(write)
        if not absence.may_believe_deleted(self._resource, is_read=self._is_read):
            return self.unproven_deletion()
        if self._shows_again(ref):
            return Result("retry", f"{self._flow.system} has answered 404 for a record that it has. Check `delete`.")
        return self._deleted(write)

    def was_deletion_sent(self, write: Write) -> bool:
        """Whether an earlier attempt has deleted the record, or has had no answer.  That explains its absence."""
        return self._deletions.has(write)

    def unproven_deletion(self) -> Result:
        return self._unproven("or drop this letter if the record is really gone")

    def _deleted(self, write: Write, reading: Reading | None = None) -> Result:
        if self._pairs is not None:
            self._pairs.forget(write.key)
        if reading is not None:
            self._reader.reused_ids.forget(reading.ref)
        if self._reader.owners is not None and reading is not None and reading.record is not None:
            self._reader.owners.release(reading.record)
        self._finder.note_deletion(whole(write, self._flow))
        return Result()

    # -- both

    def _is_another(self, write: Write, ref: str, record: Record) -> bool:
        """Whether the record under a ref has another key than the write's, and no stamp shows it to be the same."""
        if shape.is_keyed_by_id(self._flow) or refs.stamp_in(ref):
            return False
        ours, theirs = self._finder.values_of(write.key_data), self._finder.values_of(record)
        if ours is None or theirs is None:
            return False
        return all(form(ours) != form(theirs) for form in (digest, lambda values: list(map(plain_form, values))))

    def _other_with_key(self, write: Write, ref: str) -> str | None:
        """The ref of the one other record that has the write's key."""
        self._finder.forget_listing()
        found = [each for each in self._finder.find(whole(write, self._flow)) if not refs.may_be_same(each, ref)]
        return found[0] if len(found) == 1 else None

    def _shows_again(self, ref: str) -> bool:
        """After the proof of the login, which may have renewed it."""
        resource = self._resource
        if self._calls.read is None:
            try:
                reading: Reading | None = resource.read_anyhow(ref)
            except NoListing:
                return False
        else:
            reading = resource.read_if_possible(ref)
        return reading is not None and reading.record is not None and not resource.is_deleted(reading.record)

    def _unproven(self, remedy: str) -> Result:
        reason = f"{self._flow.system} shows neither this record nor any private one, as some APIs do for a bad token."
        return Result("rejected", f"{reason} Check the credentials, {remedy}.", curable=True)

    def _changed(self, refused: Reading, later: Reading) -> Result:
        """After a 412."""
        id = refs.id_in(refused.ref)
        if later.etag != refused.etag:
            return Result("retry", f"The record {id} has changed between the hub's read and its write.")
        reason = f"{self._flow.system} refuses the ETag with which it shows the record {id}, so its reads are outdated."
        return Result(
            "retry", f"{reason} If it never takes its own ETags, as behind some proxies, set if_match = false."
        )

    @staticmethod
    def _exists(key: str, ref: str, response: Response) -> Result:
        return Result("rejected", f"`{key}` answered {response.status} for the record {refs.id_in(ref)}, which exists.")

    def _outcome(self, call: Call, ref: str, response: Response) -> Result:
        is_protected = response.status == 403 and absence.shows_records(self._resource)
        return self._resource.outcome(call, ref, response, is_protected=is_protected)
