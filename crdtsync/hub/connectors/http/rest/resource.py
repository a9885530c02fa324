"""The requests about one record of a resource."""

from __future__ import annotations

import time
from contextlib import suppress
from email.utils import parsedate_to_datetime
from typing import Any, NamedTuple

import msgspec

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.http.api import Api
from crdtsync.hub.connectors.http.calls import Call
from crdtsync.hub.connectors.http.options import HttpOptions
from crdtsync.hub.connectors.http.poller import JSON, Poller
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import shape
from crdtsync.hub.connectors.http.rest.values import with_value
from crdtsync.hub.connectors.http.sender import ADVICE
from crdtsync.hub.connectors.httpclient import Response, without_secrets
from crdtsync.hub.kit import expressions, jsontext
from crdtsync.hub.spec import Flow

GONE = (404, 410)

Record = dict[str, Any]


class Unreadable(Unavailable):
    """The API answers, but not with the record or its absence."""


class Reading(NamedTuple):
    """What the API has under an id."""

    id: str
    record: Record | None  # None: it has answered that there is none
    time: float
    etag: str = ""  # only a strong one, since `If-Match` takes no other


class Resource:
    def __init__(self, api: Api, poller: Poller, flow: Flow) -> None:
        self._api, self.poller, self.flow = api, poller, flow
        self.options: HttpOptions = flow.options
        field = next(iter(shape.unique_fields(flow)), "key")
        self.calls = self.options.calls(".".join(expressions.plain_path(field) or ["key"]))
        self._encode = msgspec.json.Encoder(decimal_format="number" if self.options.decimals == "number" else "string")

    def id_of(self, record: Any) -> str | None:
        id = search(self.options.id_field, record) if isinstance(record, dict) else None
        return str(id) if type(id) in (int, str) and id != "" else None

    def send(
        self, call: Call, id: str = "", record: Record | None = None, headers: dict[str, str] | None = None
    ) -> Response:
        """Raises Unavailable if there is no response."""
        content, headers = call.content(id=id), {"accept": JSON, **(headers or {})}
        if record is not None:
            path = expressions.plain_path(self.options.wrap) if self.options.wrap else None
            content = with_value(content or {}, path, record) if path else (content or {}) | record
        if content is None:
            return self._api.request(call.method, self.url(call, id), headers=headers)
        headers["content-type"] = JSON
        return self._api.request(call.method, self.url(call, id), headers=headers, body=self._encode.encode(content))

    def url(self, call: Call, id: str = "") -> str:
        return self.poller.url_of(call.target(id=id))

    def record_in(self, response: Response) -> Record | None:
        """None unless the response has a record with an id."""
        try:
            document = jsontext.loads(response.body)
            if self.options.record:
                candidates = [search(self.options.record, document)]
            elif isinstance(document, dict) and self.id_of(document) is None:
                candidates = list(document.values())
            else:
                candidates = document if isinstance(document, list) else [document]
        except ValueError:
            return None
        records = [each for each in candidates if self.id_of(each) is not None]
        return records[0] if len(records) == 1 else None

    def read(self, id: str) -> Reading:
        """The resource must have the call.  Raises Unavailable."""
        assert self.calls.read is not None
        asked, response = time.time(), self.send(self.calls.read, id)
        if response.status in GONE:
            return Reading(id, None, self.time_of_absence(response, asked))
        where = without_secrets(self.url(self.calls.read, id))
        if response.status != 200:
            message = f"{where} answered {response.status}. Check `read` and the credentials."
            is_about_all = response.status in ADVICE and response.status != 403
            raise (Unavailable if is_about_all else Unreadable)(message, retry_after=response.retry_after)
        if (record := self.record_in(response)) is None or self.id_of(record) != id:
            raise Unreadable(f"{where} did not send the record with that id. Check `read`, `record` and `id_field`.")
        etag = response.headers.get("etag", "")
        return Reading(id, record, asked, "" if etag.startswith("W/") else etag)

    def record_at(self, call: Call, url: str, key: str) -> Record | None:
        """For a `find` that answers with one record, or with 404.  Raises Unavailable."""
        body = None if (content := call.content(key=key)) is None else jsontext.dumps(content)
        headers = {"accept": JSON} | ({"content-type": JSON} if body else {})
        response = self._api.request(call.method, url, headers=headers, body=body)
        if response.status in GONE:
            return None
        if response.status != 200 or (record := self.record_in(response)) is None:
            message = f"It answered {response.status}, without a record. Check it, `record` and the credentials."
            raise Unavailable(message, retry_after=response.retry_after)
        return record

    def is_deleted(self, record: Record) -> bool:
        """By `deleted_when`."""
        return self.poller.event(record, 0).deleted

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

    def shows_records(self) -> bool:
        """Whether a 404 of just now can be believed.  Some APIs answer a bad token as if they had no records.

        Raises Unavailable if a listed record cannot be read, since then every record would seem to be gone.
        """
        for _ in range(2):  # somebody may delete that very record
            if (id := self.id_of(self.first_record())) is None:
                return False
            if self.calls.read is None or self.read(id).record is not None:
                return True
        raise self.poller.failure("lists a record for which the API then answers 404. Check `read` and `id_field`")
