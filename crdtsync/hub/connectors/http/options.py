"""The keys of an HTTP system's flows."""

from __future__ import annotations

import re
from functools import partial
from typing import Annotated, Literal, NamedTuple
from urllib.parse import parse_qsl, quote
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.http.calls import PLACEHOLDER, Call, check_placeholders, parse_call
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Table

# Query parameters, without their punctuation: about the size of a page, and about its order or shape.
SIZES = {"limit", "perpage", "pagesize", "size"}
NOT_FILTERS = SIZES | {"sort", "order", "orderby", "ordering", "fields", "expand", "format"}
FIRST_PAGES = {"page": ("0", "1"), "offset": ("0",)}
REST_KEYS = (
    *("id_field", "accepts_ids", "unique", "idempotency_header", "record", "wrap", "partial", "decimals"),
    *("read", "find", "create", "update", "delete", "webhook_id", "shares_records"),
    *("created_field", "write_map", "if_match"),
)
HEADER = re.compile(r"header:\s*([\w-]+)", re.ASCII)  # in `next`


def plain_name(name: str) -> str:
    return re.sub(r"\W|_", "", name.lower())


class Calls(NamedTuple):
    """Holds the calls for one resource.  None means that the API has no such call."""

    read: Call | None
    find: Call | None
    create: Call
    update: Call
    delete: Call


class HttpOptions(Table, kw_only=True):
    later_keys = ("complete", "list", "query", "has_more", "since_value", "api_time_zone", "counter_field", *REST_KEYS)

    path: Annotated[
        str,
        about(
            "The path that the hub appends to `url`. It may include a query. If an inbound flow has a `path`, the "
            "hub polls it."
        ),
    ] = ""
    format: Annotated[
        Literal["json", "cloudevents", "cloudevents-binary", "debezium", "rest"],
        about(
            'Use `"rest"` for a [REST resource](#rest-resources). The other values choose the format of the '
            'webhooks that the hub sends: `"json"`, `"cloudevents"` (structured mode), `"cloudevents-binary"` or '
            '`"debezium"`. Only `"debezium"` needs a flow with `deliver = "changes"`.'
        ),
    ] = "json"
    updated_field: Annotated[
        str,
        about(
            "The field with the time of a record's last change, in ISO 8601 or as seconds or milliseconds since "
            "1970. The hub orders changes by this time, whether they come from webhooks or from polls."
        ),
    ] = ""
    api_time_zone: Annotated[
        str,
        about(
            "The API's time zone. The hub uses it to read an `updated_field` that has no zone, and to write a "
            "time when `since_format` is a pattern.",
            default="UTC",
        ),
    ] = ""
    deleted_when: Annotated[
        str, about("A condition that marks a record as deleted, such as `\"status == 'archived'\"`.")
    ] = ""
    list: Annotated[str, about("Polling: the [call](#calls) that lists the records.", default="`GET` on `path`")] = ""
    query: Annotated[
        str, about('Polling and REST: query parameters that the hub adds to every request, such as `"fields=id,name"`.')
    ] = ""
    records: Annotated[
        str,
        about(
            'Polling: where a response has its array of records, such as `"data.items"`.',
            default="the response itself, or its field `data`, `results`, `items`, `records` or `value`, or the "
            "field named after the resource",
        ),
    ] = "@"
    since_param: Annotated[
        str,
        about(
            "Polling: the query parameter that asks for the records that have changed since a given time. Without "
            "it, each poll reads all records."
        ),
    ] = ""
    counter_field: Annotated[
        str,
        about(
            "Polling: the field with the [sequence number of a record's last change](#counters). Set it if "
            "`since_param` takes such a number instead of a time."
        ),
    ] = ""
    since_format: Annotated[
        str,
        about(
            'Polling: the format of the time in `since_param`. It is `"iso"`, `"seconds"`, `"milliseconds"`, or a '
            'pattern like `"%Y-%m-%d %H:%M:%S"`.'
        ),
    ] = "iso"
    since_value: Annotated[
        str,
        about(
            "Polling: a template for the value of `since_param`, in which `{since}` stands for the time, such as "
            "`'updated>=\"{since}\"'`.",
            default="the time alone",
        ),
    ] = ""
    overlap: Annotated[
        Seconds,
        about(
            "Polling: each poll starts this long before the latest change that the hub has seen, in order to "
            "catch late commits and allow for clock differences."
        ),
    ] = Seconds(60)
    paging: Annotated[
        Literal["link", "cursor", "page", "offset", "none"],
        about('How to get the [next page](#paging): `"link"`, `"cursor"`, `"page"`, `"offset"` or `"none"`.'),
    ] = "link"
    next: Annotated[
        str,
        about(
            "The field of a response that holds the URL or cursor of the next page. To name a header instead, "
            'write `"header:X-Cursor"`.'
        ),
    ] = ""
    has_more: Annotated[
        str, about("The field of a response that is false on the last page.", default="`has_more` or the like")
    ] = ""
    page_param: Annotated[
        str,
        about(
            "The query parameter for the cursor, page number or offset.",
            default="`cursor`, `page` or `offset`, according to `paging`",
        ),
    ] = ""
    complete: Annotated[
        bool | None,
        about("Polling: whether `path` lists every record. See [Absent records](#absent-records).", default="unknown"),
    ] = None
    id_field: Annotated[str, about("REST: the field with the API's own id of a record.")] = "id"
    accepts_ids: Annotated[
        bool,
        about(
            "REST: set it to true if the API lets the hub choose the id of a new record. The hub then sends the "
            "record's key as the id."
        ),
    ] = False
    read: Annotated[
        str | Literal[False],
        about(
            "REST: the call that reads one record, or `false` if the API has no such call.", default="`GET path/{id}`"
        ),
    ] = ""
    find: Annotated[
        str | Literal[False],
        about(
            "REST: the call that looks a record up by its key, or `false` if the API has no such call.",
            default="`GET path?FIELD={key}`, where FIELD is the field to search by",
        ),
    ] = ""
    create: Annotated[str, about("REST: the call that creates a record.", default="`POST path`")] = ""
    update: Annotated[str, about("REST: the call that changes a record.", default="`PATCH path/{id}`")] = ""
    delete: Annotated[str, about("REST: the call that deletes a record.", default="`DELETE path/{id}`")] = ""
    partial: Annotated[
        bool | None,
        about("REST: whether `update` takes only the changed fields.", default="true, except with `PUT`"),
    ] = None
    record: Annotated[
        str,
        about(
            "REST: where the record is in a response that returns a single record.",
            default="the response itself, or the only object in it that has an id",
        ),
    ] = ""
    wrap: Annotated[
        str,
        about(
            'REST: set it if the API expects the record inside a field of the request\'s body, such as `"customer"`.'
        ),
    ] = ""
    decimals: Annotated[
        Literal["text", "number"],
        about('REST: whether the hub sends decimals as JSON strings (`"text"`) or as JSON numbers (`"number"`).'),
    ] = "text"
    unique: Annotated[
        str,
        about(
            "REST: a field with unique values, for an API that [generates the ids](#ids). The hub uses it to look "
            "up a record that it has created."
        ),
    ] = ""
    shares_records: Annotated[
        bool,
        about(
            "REST: set it to `false` if the API and the hub have no records in common at the [first "
            "start](#existing-records)."
        ),
    ] = True
    idempotency_header: Annotated[
        str,
        about(
            "REST: the header by which the API recognises that a request to create a record is a retry, such as "
            '`"Idempotency-Key"`.'
        ),
    ] = ""
    webhook_id: Annotated[
        str,
        about(
            "REST: the field of a [webhook](#webhooks-as-hints) that holds the id of the changed record, or a "
            "list of such ids.",
            default="`data.id` or `id`",
        ),
    ] = ""
    created_field: Annotated[
        str,
        about(
            "REST: the field with a record's time of creation. Set it if the API [gives the ids of deleted "
            "records to new ones](#ids-that-are-used-again)."
        ),
    ] = ""
    write_map: Annotated[
        dict[str, str] | None,
        about(
            "REST: expressions for the fields that the API [expects in another form than it shows them](#writes), "
            'such as `{ milestone = "milestone.id" }`.'
        ),
    ] = None
    if_match: Annotated[
        bool,
        about(
            "REST: whether the hub sends the record's [ETag](#etags) as `If-Match` when it updates or deletes the "
            "record."
        ),
    ] = True

    @property
    def is_rest(self) -> bool:
        return self.format == "rest"

    @property
    def parent_field(self) -> str:
        """The placeholder in the `path` of a resource that is under its parent's.  Empty for any other."""
        found = PLACEHOLDER.search(self.path) if self.is_rest else None
        return found[1] if found else ""

    @property
    def list_call(self) -> Call:
        return parse_call("list", self.list, Call("GET", self.path), optional=[self.parent_field])

    def calls(self, unique: str) -> Calls:
        """`unique` is the field that `find` looks in.  Raises ValueError."""
        path = self.path.partition("?")[0]
        stem, ending = (path[:-5], ".json") if path.endswith(".json") else (path.rstrip("/"), "/" * path.endswith("/"))
        one, by_key = f"{stem}/{{id}}{ending}", Call("GET", f"{path}?{quote(unique)}={{key}}")
        parse = partial(parse_call, optional=[self.parent_field])
        return Calls(
            None if self.read is False else parse("read", self.read, Call("GET", one), "id"),
            None if self.find is False else parse("find", self.find, by_key, "key"),
            parse("create", self.create, Call("POST", path), *["id"] * self._creates_at_id),
            parse("update", self.update, Call("PATCH", one), "id"),
            parse("delete", self.delete, Call("DELETE", one), "id"),
        )

    @property
    def _creates_at_id(self) -> bool:
        return any(name == "id" for name, _ in PLACEHOLDER.findall(self.create))

    @property
    def may_filter(self) -> bool:
        """Whether the listing has a parameter that may select records, or start after the first page."""
        call = self.list_call
        query = parse_qsl(call.path.partition("?")[2], keep_blank_values=True)
        query += [(name, str(value)) for name, value in (call.content(**{self.parent_field: ""}) or {}).items()]
        paging = {(self.page_param or self.paging, first) for first in FIRST_PAGES.get(self.paging, ())}
        return any(plain_name(name) not in NOT_FILTERS for name, _ in set(query) - paging)

    def __post_init__(self) -> None:
        paths = (
            self.updated_field,
            self.counter_field,
            self.records,
            "" if HEADER.fullmatch(self.next) else self.next,
            self.has_more,
            self.record,
            self.webhook_id,
            self.created_field,
            *(self.write_map or {}).values(),
        )
        for expression in filter(None, paths):
            expressions.getter(expression)
        if self.deleted_when:
            expressions.predicate(self.deleted_when)
        if self.paging == "cursor" and not self.next:
            raise ValueError('paging = "cursor" needs `next`, the field of a response that holds the cursor')
        parse_call("list", self.list, Call("GET", self.path), optional=[self.parent_field])
        check_placeholders("query", self.query)
        self._check_times()
        self._check_rest()

    def _check_times(self) -> None:
        if self.since_param and not (self.updated_field or self.counter_field):
            raise ValueError(
                "`since_param` needs `updated_field`, the field with a record's time of change, or `counter_field`"
            )
        if self.counter_field and not self.since_param:
            raise ValueError("`counter_field` needs `since_param`, the name of the query parameter")
        if self.since_format not in ("iso", "seconds", "milliseconds") and "%" not in self.since_format:
            raise ValueError('`since_format` must be "iso", "seconds", "milliseconds" or a pattern like "%Y-%m-%d"')
        if self.since_value and not self.since_param:
            raise ValueError("`since_value` needs `since_param`, the name of the query parameter")
        if self.since_value:
            check_placeholders("since_value", self.since_value, "since")
        try:
            ZoneInfo(self.api_time_zone) if self.api_time_zone else None
        except (ZoneInfoNotFoundError, ValueError, OSError):
            raise ValueError('`api_time_zone` must be a name such as "Europe/Berlin"') from None

    def _check_rest(self) -> None:
        if not self.is_rest:
            defaults = dict(zip(self.__struct_fields__, self.__struct_defaults__, strict=True))
            if given := [key for key in REST_KEYS if getattr(self, key) != defaults[key]]:
                raise ValueError(f'`{given[0]}` needs format = "rest"')
            return
        if not self.path:
            raise ValueError('format = "rest" needs `path`, such as "customers"')
        for key in ("id_field", "unique", "wrap"):
            if (text := getattr(self, key)) and expressions.plain_path(text) is None:
                raise ValueError(f"`{key}` must name a field")
        if not re.fullmatch(r"[\w-]*", self.idempotency_header, re.ASCII):
            raise ValueError('`idempotency_header` must be the name of a header, such as "Idempotency-Key"')
        if self._creates_at_id and not self.accepts_ids:
            raise ValueError("`create` has an {id}, so the hub chooses it. Add accepts_ids = true")
        for name, expression in (self.write_map or {}).items():
            if expressions.plain_path(name) is None or not expressions.roots(expression):
                raise ValueError('`write_map` gives each written field its source, as in { owner = "owner.id" }')
        self._check_parent()
        self.calls("key")

    def _check_parent(self) -> None:
        names = [name for name, _ in PLACEHOLDER.findall(self.path)]
        is_in_query = any(PLACEHOLDER.search(text.partition("?")[2]) for text in (self.path, self.list_call.path))
        if len(names) > 1 or is_in_query or self.parent_field in ("id", "key", self.id_field):
            raise ValueError(
                "`path` may have one placeholder, before its query. Name it after the field that refers to the "
                'parent, as in "issues/{issue}/comments"'
            )
        if PLACEHOLDER.search(self.list_call.body):
            raise ValueError("`list` may have the parent's placeholder only in its path")
