"""The keys of an HTTP system and of its flows."""

from __future__ import annotations

import re
from typing import Annotated, Literal
from urllib.parse import parse_qsl, urlsplit, urlunsplit

from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.http.gate import Gate
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.connectors.standard_webhooks import key_of
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Table

# Query parameters about the size, order or shape of a page, without their punctuation.
NOT_FILTERS = {"limit", "perpage", "pagesize", "size", "sort", "order", "orderby", "fields", "expand", "format"}
FIRST_PAGES = {"page": ("0", "1"), "offset": ("0",)}


class HttpSettings(Table, kw_only=True):
    webhook_secret: Annotated[
        str | list[str], about("Accept requests with a Standard Webhooks signature. A list allows rotation.")
    ] = ""
    webhook_token: Annotated[
        str | list[str], about("Accept requests with `Authorization: Bearer TOKEN`. A list allows rotation.")
    ] = ""
    url: Annotated[str, about("Where the hub sends and polls: `https://`, or `http://` on loopback.")] = ""
    signing_secret: Annotated[str, about("Sign the requests that carry records, as Standard Webhooks.")] = ""
    token: Annotated[str, about("Sent as `Authorization: Bearer TOKEN`, or to Dapr as `dapr-api-token`.")] = ""
    headers: Annotated[dict[str, str], about('More request headers, such as `{ X-Api-Key = "${KEY}" }`.')] = {}
    ca_file: Annotated[str, about("Verifies the server.", default="the system's authorities")] = ""
    insecure: Annotated[bool, about("Allows `http://` beyond loopback.")] = False
    timeout: Annotated[Seconds, about("The limit for each response.")] = Seconds(20)
    dapr_pubsub: Annotated[str, about("The name of a Dapr pub/sub component.")] = ""
    dapr_bulk: Annotated[bool, about("Ask Dapr for bulk deliveries.")] = False

    def __post_init__(self) -> None:
        Gate(self.webhook_secret, self.webhook_token)
        key_of(self.signing_secret)
        if self.url:
            check_url("url", self.url, insecure=self.insecure)
        if "@" in urlsplit(self.url).netloc:
            raise ValueError("`url` must not hold credentials. Use `token`, or an Authorization entry in `headers`")
        for name, value in self.request_headers().items():
            if not (re.fullmatch(r"[\w-]+", name, re.ASCII) and value.isascii() and value.isprintable()):
                raise ValueError(
                    f"The header {name!r} must be printable ASCII on one line. Check `headers` and `token`"
                )

    def request_headers(self) -> dict[str, str]:
        headers = {"user-agent": "crdtsync"}
        if self.token:
            headers |= {"dapr-api-token": self.token} if self.dapr_pubsub else {"authorization": f"Bearer {self.token}"}
        return headers | {name.lower(): value for name, value in self.headers.items()}

    def url_of(self, path: str) -> str:
        """`url` with a path appended.  Both may have a query."""
        base, (path, _, query) = urlsplit(self.url), path.partition("?")
        full = f"{base.path.rstrip('/')}/{path.lstrip('/')}" if path else base.path
        return urlunsplit((base.scheme, base.netloc, full, "&".join(filter(None, (base.query, query))), ""))


class HttpOptions(Table, kw_only=True):
    later_keys = ("complete",)

    path: Annotated[str, about("Appended to `url`, and may have a query. It turns on polling for an inbound flow.")] = (
        ""
    )
    format: Annotated[
        Literal["json", "cloudevents", "cloudevents-binary", "debezium"],
        about('Outbound: `"json"`, `"cloudevents"` (structured), `"cloudevents-binary"`, or `"debezium"` for changes.'),
    ] = "json"
    updated_field: Annotated[
        str,
        about(
            "The record's time of change: ISO 8601, or seconds or milliseconds since 1970. It orders "
            "webhooks and polls alike."
        ),
    ] = ""
    deleted_when: Annotated[
        str, about("A condition that marks a record as deleted, such as `\"status == 'archived'\"`.")
    ] = ""
    records: Annotated[str, about('Polling: the array of records in a response, such as `"data.items"`.')] = "@"
    since_param: Annotated[
        str, about("Polling: the query parameter that selects changed records. Without it, each poll reads everything.")
    ] = ""
    since_format: Annotated[
        Literal["iso", "seconds", "milliseconds"],
        about('The form of `since_param`: `"iso"`, `"seconds"` or `"milliseconds"`.'),
    ] = "iso"
    overlap: Annotated[Seconds, about("How far each poll reaches back, for late commits and clock differences.")] = (
        Seconds(60)
    )
    paging: Annotated[
        Literal["link", "cursor", "page", "offset"],
        about('How to get the next page: `"link"`, `"cursor"`, `"page"` or `"offset"`.'),
    ] = "link"
    next: Annotated[
        str, about('The field of a response with the next URL or cursor. `"link"` otherwise uses the `Link` header.')
    ] = ""
    page_param: Annotated[
        str, about("The query parameter for the cursor, page number or offset.", default="as `paging`")
    ] = ""
    complete: Annotated[
        bool | None,
        about("Polling: whether `path` lists every record. See [Absent records](#absent-records).", default="unknown"),
    ] = None

    @property
    def may_filter(self) -> bool:
        """Whether the query of `path` has a parameter that may select records, or start after the first page."""
        query = parse_qsl(self.path.partition("?")[2], keep_blank_values=True)
        paging = {(self.page_param or self.paging, first) for first in FIRST_PAGES.get(self.paging, ())}
        return any(re.sub(r"\W|_", "", name.lower()) not in NOT_FILTERS for name, _ in set(query) - paging)

    def __post_init__(self) -> None:
        for expression in filter(None, (self.updated_field, self.records, self.next)):
            expressions.getter(expression)
        if self.deleted_when:
            expressions.predicate(self.deleted_when)
        if self.since_param and not self.updated_field:
            raise ValueError("`since_param` needs `updated_field`, the field that holds a record's time of change")
        if self.paging == "cursor" and not self.next:
            raise ValueError('paging = "cursor" needs `next`, the field of a response that holds the cursor')
