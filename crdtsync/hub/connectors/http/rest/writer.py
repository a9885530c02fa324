"""Applies one write: finds the record that it is about, and has that created, updated or deleted."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from crdtsync.hub.connector import Notes, Result, Unavailable, Write
from crdtsync.hub.connectors.directions import is_two_way
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import absence, refs
from crdtsync.hub.connectors.http.rest.creations import Creation, Creations
from crdtsync.hub.connectors.http.rest.creator import Creator
from crdtsync.hub.connectors.http.rest.editor import Editor
from crdtsync.hub.connectors.http.rest.ending import Ended
from crdtsync.hub.connectors.http.rest.finder import Finder
from crdtsync.hub.connectors.http.rest.private_writes import PrivateWrites
from crdtsync.hub.connectors.http.rest.reader import Reader
from crdtsync.hub.connectors.http.rest.resource import Unreadable
from crdtsync.hub.connectors.http.rest.sent_records import whole
from crdtsync.hub.connectors.http.rest.values import with_value
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow
from crdtsync.support.clock import Clock


class Writer:
    def __init__(
        self,
        reader: Reader,
        flows: Sequence[Flow],
        notes: Notes,
        timeout: float,
        clock: Clock,
        may_have_created: Callable[[Flow, str], bool],
    ) -> None:
        self._may_have_created = may_have_created
        self._reader, self._resource, self._pairs = reader, reader.resource, reader.pairs
        self._flow, self._options = self._resource.flow, self._resource.options
        self._finder, self._creations = Finder(self._resource), Creations(notes, self._flow)
        self._is_read = is_two_way(self._flow, flows)
        self._creator = Creator(reader, self._finder, self._creations, timeout, is_read=self._is_read)
        self._editor = Editor(reader, self._finder, notes, clock, is_read=self._is_read)
        self._private_writes = PrivateWrites(self._resource)
        self._proven_login: int | None = None  # the number of the one under which a look-up has found a record

    def begin_batch(self) -> None:
        self._proven_login = None

    def write(self, write: Write) -> Result:
        """Raises Unavailable."""
        try:
            write, login = self._with_parents_ids(write), self._resource.api.login_number
            result = self._apply(write)
            if (result is None or result.status == "rejected") and absence.has_new_login(self._resource, login):
                self._finder.forget_listing()
                result = self._apply(write)
            if self._is_read and result and result.status == "ok" and result.event and not result.event.deleted:
                self._private_writes.note(write.changed, result.event)
            return self._with_doubt_about_token(write, result) if result else Result()
        except Ended as end:
            return end.result
        except Unreadable as error:
            if not absence.shows_records(self._resource):  # which raises if no record can be read
                raise
            return Result("retry", str(error))

    def _with_doubt_about_token(self, write: Write, result: Result) -> Result:
        """An API that shows no record may have refused the write only because the file's token has lapsed.

        A creation that may have been applied before is repeated only by a person.
        """
        if result.status != "rejected" or result.curable or self._resource.api.logs_in:
            return result
        if self._creations.get(write.key) is not None or absence.shows_anything(self._resource, is_read=self._is_read):
            return result
        doubt = f"{self._flow.system} also shows no records, as some APIs do for a bad token."
        return Result("rejected", f"{result.reason.removesuffix('.')}. {doubt}", curable=True)

    def _apply(self, write: Write) -> Result | None:
        """None if the API lacks the record, and the flow creates none."""
        if write.ref:  # a read has shown the record
            self._creations.end(write.key)
        ref = write.ref or self._locate(write)
        if write.deleted:
            return self._editor.delete(write, ref) if ref else Result()
        if ref and write.only_new:
            return Result("stale")
        if ref and (result := self._editor.update(write, ref)):
            return result
        if not self._flow.creates:
            return None
        may_be_forgotten = self._may_have_created(self._flow, write.key)
        if isinstance(created := self._creator.create(write, may_be_forgotten=may_be_forgotten), Result):
            return created
        if created.is_repeat:
            return self._editor.update(write, created.ref) or Result("retry", "The new record has gone again.")
        if self._has_doubled(write, created.ref):
            return self._creator.withdraw(write, created.ref)
        return self._editor.applied(write, created.ref, created.record)

    def _has_doubled(self, write: Write, ref: str) -> bool:
        """An empty answer proves nothing, so the look-up is repeated after a creation, until it has shown a record."""
        login = self._resource.api.login_number
        if self._proven_login == login or self._options.accepts_ids or self._finder.has_listing:
            return False
        found = self._finder.find(whole(write, self._flow))
        self._proven_login = login if found else None
        return len(found) > 1 and refs.id_in(ref) in map(refs.id_in, found)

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
                    raise Ended(Result("retry", reason))
                value = id and refs.value_of(id)
                parts[name] = with_value(part, expressions.plain_path(expression) or (), value)
        return replace(write, data=parts["data"], changed=parts["changed"], known=parts["known"])

    def _locate(self, write: Write) -> str | None:
        """The ref under which the API may have the record."""
        unanswered = self._creations.get(write.key)
        if self._pairs is not None and (ref := self._pairs.ref_of(write.key)):
            self._creations.end(write.key)
            return ref
        ref = self._look_up(write, unanswered)
        if ref is None and self._depends_on_absence(write, unanswered):
            is_sure = absence.may_believe_deleted(self._resource, is_read=self._is_read)
            if (ref := self._look_up(write, unanswered)) is None and write.deleted and not is_sure:
                raise Ended(self._editor.unproven_deletion())
        if ref is not None:
            self._creations.end(write.key)
        elif write.deleted and unanswered:
            self._creator.end_unanswered(write, unanswered)
        return ref

    def _depends_on_absence(self, write: Write, unanswered: Creation | None) -> bool:
        """Whether a look-up that has missed the record would lose a deletion, or double a creation."""
        if self._finder.values_of(whole(write, self._flow)) is None:  # there was none
            return False
        return not self._editor.was_deletion_sent(write) if write.deleted else unanswered is not None

    def _look_up(self, write: Write, unanswered: Creation | None) -> str | None:
        resource, record = self._resource, whole(write, self._flow)
        id = resource.id_under(record, str(search(self._options.id_field, write.key_data)))
        if self._options.accepts_ids and resource.calls.read and id is not None:
            return resource.ref_of(resource.read(id).record)
        found = self._finder.find(record, is_repeat=unanswered is not None)
        if self._pairs is not None and unanswered is not None:  # the others are known not to be this one
            found = [ref for ref in found if self._pairs.key_of(ref) in (None, write.key)] or found
        if len(found) > 1:
            ids = " and ".join(map(refs.id_in, found[:5]))
            reason = (
                f"{self._flow.system} has several records with this `{self._finder.fields[0]}`, whose ids are {ids}."
            )
            raise Ended(Result("rejected", f"{reason} Change or delete all but one, and replay this letter."))
        if not found or self._pairs is None:
            return next(iter(found), None)
        # In a resource that is read, a record that the hub has not created becomes a record of its own.
        (ref,), may_claim = found, unanswered or not self._is_read
        if (self._pairs.claim(write.key, ref) if may_claim else self._pairs.key_of(ref)) == write.key:
            return ref
        self._creations.end(write.key)
        id = refs.id_in(ref)
        reason = f"{self._flow.system} has another record with this `{self._options.unique}`, whose id is {id}."
        raise Ended(Result("rejected", f"{reason} Change or delete one of the two."))
