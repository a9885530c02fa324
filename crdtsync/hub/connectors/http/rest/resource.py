"""The requests about one record of a resource."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime
from functools import partial
from typing import Any, NamedTuple

import msgspec

from crdtsync.hub.connector import Result, Unavailable
from crdtsync.hub.connectors.http.api import Api
from crdtsync.hub.connectors.http.calls import Call
from crdtsync.hub.connectors.http.login_proof import Answer, LoginProof
from crdtsync.hub.connectors.http.options import HttpOptions
from crdtsync.hub.connectors.http.poller import JSON, Poller
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import refs, shape
from crdtsync.hub.connectors.http.rest.values import Record, with_value
from crdtsync.hub.connectors.http.sender import ADVICE, outcome
from crdtsync.hub.connectors.httpclient import Response, without_secrets
from crdtsync.hub.kit import expressions, jsontext
from crdtsync.hub.spec import Flow

GONE = (404, 410)


class Unreadable(Unavailable):
    """The API answers, but not with the record or its absence."""


class _NoSuchCall(Unavailable):
    """The API does not take the method of `read`."""


class Reading(NamedTuple):
    """What the API has under a ref."""

    ref: str
    record: Record | None  # None: it has answered that there is none
    time: float
    etag: str = ""
    is_replaced: bool = False  # without a record: another one has its id now, so it is certainly gone


class Resource:
    def __init__(self, api: Api, login_proof: LoginProof, poller: Poller, flow: Flow, parent: Resource | None) -> None:
        """`parent` is the resource under whose path it is."""
        self.api, self.login_proof, self.poller, self.flow, self.parent = api, login_proof, poller, flow, parent
        self.options: HttpOptions = flow.options
        self.view_name, self.id_field = f"read/{flow.resource}", self.options.id_field
        field = next(iter(shape.unique_fields(flow)), "key")
        self.calls = self.options.calls(".".join(expressions.plain_path(field) or ["key"]))
        self._parent_field = self.options.parent_field
        self._where = expressions.predicate(flow.where) if flow.where and flow.inbound else None
        self._encode = msgspec.json.Encoder(decimal_format="number" if self.options.decimals == "number" else "string")

    # -- records

    def own_id_of(self, record: Any) -> str | None:
        """Without that of its parent."""
        return refs.text_of(search(self.options.id_field, record)) if isinstance(record, dict) else None

    def parent_of(self, record: Mapping[str, Any]) -> str | None:
        return refs.text_of(record.get(self._parent_field)) if self._parent_field else None

    def id_of(self, record: Any) -> str | None:
        id = self.own_id_of(record)
        return None if id is None else self.id_under(record, id)

    def id_under(self, record: Mapping[str, Any], own_id: str) -> str | None:
        """The whole id for an own one.  None if that needs a parent, and the record names none."""
        if not self._parent_field:
            return own_id
        parent = self.parent_of(record)
        return None if parent is None else refs.under(parent, own_id)

    def ref_of(self, record: Any) -> str | None:
        id, field = self.id_of(record), self.options.created_field
        return refs.stamped(id, refs.stamp_for(search(field, record))) if id is not None and field else id

    def is_deleted(self, record: Record) -> bool:
        """By `deleted_when`."""
        return self.poller.is_deleted(record)

    def is_taken(self, record: Any) -> bool:
        """Whether it is not marked as deleted, and the flow's `where` lets it in."""
        if not isinstance(record, dict) or self.is_deleted(record):
            return False
        try:
            return self._where is None or self._where(record)
        except Exception:  # it may be the user's function.  The hub quarantines such a record, with the reason
            return False

    # -- requests

    def send(
        self, call: Call, ref: str, record: Record | None = None, headers: Mapping[str, str] | None = None,
        *, without: str = "",
    ) -> Response:  # fmt: skip
        """Raises Unavailable if there is no response."""
        request = partial(self.api.request_without, without) if without else self.api.request
        content, sent = call.content(**self._placeholders(ref)), {"accept": JSON, **(headers or {})}
        if record is not None:
            path = expressions.plain_path(self.options.wrap) if self.options.wrap else None
            content = with_value(content or {}, path, record) if path else (content or {}) | record
        if content is None:
            return request(call.method, self.url(call, ref), headers=sent)
        sent["content-type"] = JSON
        return request(call.method, self.url(call, ref), headers=sent, body=self._encode.encode(content))

    def url(self, call: Call, ref: str) -> str:
        return self.poller.url_of(call.target(**self._placeholders(ref)))

    def _placeholders(self, ref: str) -> dict[str, str]:
        if not self._parent_field:
            return {"id": refs.id_in(ref)}
        parent, id = refs.parent_and_id(ref)
        return {self._parent_field: parent, "id": id}

    def record_in(self, response: Response, ref: str) -> Record | None:
        """None unless the response has a record with an id.  `ref` is the one of the request."""
        try:
            document = jsontext.loads(response.body)
            if self.options.record:
                candidates = [search(self.options.record, document)]
            elif isinstance(document, dict) and self.own_id_of(document) is None:
                candidates = list(document.values())
            else:
                candidates = document if isinstance(document, list) else [document]
        except ValueError:
            return None
        records: list[Record] = [each for each in candidates if self.own_id_of(each) is not None]
        if len(records) != 1:
            return None
        parent = refs.parent_and_id(ref)[0] if self._parent_field else ""
        return records[0] | {self._parent_field: refs.value_of(parent)} if parent else records[0]

    def records_in(self, response: Response) -> list[Any]:
        """For the answer to a `read`."""
        record = self.record_in(response, "") if response.status == 200 else None
        return [] if record is None else [record]

    def request_at(self, address: str, *, without: str = "") -> Response:
        """Send `read` for a ref, `without` one of the API's credentials if that is given."""
        assert self.calls.read is not None
        return self.send(self.calls.read, address, headers={"cache-control": "no-cache"}, without=without)

    def require_login(self, reading: Reading, login: int) -> None:
        """Raise Unavailable unless its values can be believed.  `login` is the `login_number` of its answer."""
        if reading.record is not None:
            record = {name: value for name, value in reading.record.items() if name != self._parent_field}
            self.login_proof.require(self.poller, Answer(self, reading.ref, [record]), reading.time, login)

    def read(self, ref: str) -> Reading:
        """The resource must have the call.  Raises Unavailable."""
        assert self.calls.read is not None
        asked, response = time.time(), self.request_at(ref)
        if response.status in GONE:
            return Reading(ref, None, self.time_of_absence(response, asked))
        where = without_secrets(self.url(self.calls.read, ref))
        if response.status != 200:
            if self.lacks_parent_of(ref):
                return Reading(ref, None, self.time_of_absence(response, asked))
            message = f"{where} answered {response.status}. Check `read` and the credentials."
            is_about_all = response.status in ADVICE and response.status != 403
            kind = _NoSuchCall if response.status == 405 else Unavailable if is_about_all else Unreadable
            raise kind(message, retry_after=response.retry_after)
        if (record := self.record_in(response, ref)) is None or self.id_of(record) != refs.id_in(ref):
            raise Unreadable(f"{where} did not send the record with that id. Check `read`, `record` and `id_field`.")
        if not refs.may_be_same(ref, self.ref_of(record) or ""):
            return Reading(ref, None, self.time_of_absence(response, asked), is_replaced=True)
        etag = response.headers.get("etag") or record.get("@odata.etag")
        return Reading(ref, record, asked, etag if isinstance(etag, str) and etag.isprintable() else "")

    def read_if_possible(self, ref: str) -> Reading | None:
        """For an API that is only written, which need not have the call."""
        with suppress(Unreadable, _NoSuchCall):
            return self.read(ref) if self.calls.read else None
        return None

    def lacks(self, id: str) -> bool:
        """Whether the API answers that it has no such record."""
        reading = self.read_if_possible(id)
        return reading is not None and reading.record is None

    def lacks_parent_of(self, ref: str) -> bool:
        return self.parent is not None and self.parent.lacks(refs.parent_and_id(ref)[0])

    def record_at(self, call: Call, values: Mapping[str, str]) -> Record | None:
        """For a `find` that answers with one record, or with 404.  Raises Unavailable."""
        body = None if (content := call.content(**values)) is None else jsontext.dumps(content)
        headers = {"accept": JSON} | ({"content-type": JSON} if body else {})
        response = self.api.request(call.method, self.poller.url_of(call.target(**values)), headers=headers, body=body)
        if response.status in GONE:
            return None
        if response.status != 200 or (record := self.record_in(response, "")) is None:
            message = f"It answered {response.status}, without a record. Check it, `record` and the credentials."
            raise Unavailable(message, retry_after=response.retry_after)
        return record

    def read_in_listing(self, wanted: list[str]) -> list[Reading]:
        """What the listing has under these refs.  Raises Unavailable."""
        ids, found, absent_at = set(map(refs.id_in, wanted)), dict[str, tuple[Record, float]](), time.time()
        for number, (page, _) in enumerate(self.poller.pages(self.poller.url, rechecks=True)):
            if self.flow.inbound and not ids.isdisjoint(map(self.id_of, page.records)):
                self.login_proof.require_for_page(self.poller, page)
            absent_at = absent_at if number else self.time_of_absence(page.response, page.asked)
            found |= {id: (record, page.asked) for record in page.records if (id := self.id_of(record)) and id in ids}
            if len(found) == len(ids):
                break
        readings = []
        for ref in wanted:
            record, asked = found.get(refs.id_in(ref), (None, 0))
            is_there = record is not None and refs.may_be_same(ref, self.ref_of(record) or "")
            absent = Reading(ref, None, absent_at, is_replaced=record is not None)
            readings.append(Reading(ref, record, asked) if is_there else absent)
        return readings

    def read_anyhow(self, ref: str) -> Reading:
        """From the listing, if the API has no call for one record."""
        return self.read(ref) if self.calls.read else self.read_in_listing([ref])[0]

    def time_of_absence(self, response: Response, asked: float) -> float:
        """It is compared with the times of the record's changes, so it has to come from the same clock."""
        with suppress(ValueError):
            if self.options.updated_field:
                second = parsedate_to_datetime(response.headers.get("date", "")).timestamp()
                return min(max(asked, second), second + 0.999)
        return asked

    def first_record(self) -> Record | None:
        for page, _ in self.poller.pages(self.poller.url, warns=False):
            records: list[Record] = [record for record in page.records if self.id_of(record) is not None]
            if records:
                return records[0]
        return None

    def outcome(self, call: Call, ref: str, response: Response, *, is_protected: bool = False) -> Result:
        """Return a write's result.  With `is_protected`, a 403 is only about this record.  Raises Unavailable."""
        advice = ADVICE | {405: f"It does not take {call.method}. Check `create`, `update` and `delete`"}
        if is_protected:
            del advice[403]
        return outcome(self.url(call, ref), response, advice)
