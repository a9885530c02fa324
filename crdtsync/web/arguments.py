"""Reads a handler's arguments from a request, and validates them against its signature."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qs, unquote

import msgspec
from starlette.requests import ClientDisconnect, Request

from crdtsync.errors import InvalidValue
from crdtsync.listener import content_coding
from crdtsync.rows import jsonform
from crdtsync.web.failures import HttpError, bad_request
from crdtsync.web.routing import PUBLIC, REQUIRED, Parameter, Route

BODY_BYTES_MAX = 4 * 1024 * 1024
PUBLIC_BODY_BYTES_MAX = 4096
BODY_SECONDS = 30  # of silence; a body may also take this long in all, plus its time at BODY_RATE_MIN
BODY_RATE_MIN = 2000  # bytes a second
QUERY_FIELDS_MAX = 100


async def read_body(route: Route, request: Request) -> bytes:
    """Return the unpacked body of a request, which must be JSON, or b"" if the route takes none. Raises HttpError."""
    if not any(parameter.source == "body" for parameter in route.parameters):
        return b""
    if request.headers.get("content-type", "").partition(";")[0].strip().lower() != "application/json":
        raise HttpError(
            415, "BadRequest", "The body must be sent as JSON.",
            "Set the header Content-Type: application/json, as `curl --json` does.",
        )  # fmt: skip
    body, most = bytearray(), PUBLIC_BODY_BYTES_MAX if route.rule == PUBLIC else BODY_BYTES_MAX
    clock = asyncio.get_running_loop().time
    started = clock()
    try:
        async with asyncio.timeout(BODY_SECONDS) as timeout:
            async for part in request.stream():
                body += part
                timeout.reschedule(min(clock(), started + len(body) / BODY_RATE_MIN) + BODY_SECONDS)
                if len(body) > most:
                    raise HttpError(413, "BatchTooLarge", f"The body exceeds {most:,} bytes.", "Send less at a time.")
    except (TimeoutError, ClientDisconnect):
        message = f"The body stopped for {BODY_SECONDS} seconds, or came at under {BODY_RATE_MIN:,} bytes a second."
        raise HttpError(408, "BadRequest", message, "Send less at a time, or try again on a better link.") from None
    try:
        return content_coding.unpack(bytes(body), request.headers.get("content-encoding", ""), most)
    except content_coding.BadBody as error:
        raise HttpError(error.status, "BatchTooLarge" if error.status == 413 else "BadRequest", str(error)) from None


def arguments(route: Route, request: Request, body: bytes) -> dict[str, Any]:
    """Return the keyword arguments of the route's handler. Raises BadRequest or InvalidValue."""
    try:
        return dict(_arguments(route, request, body))
    except UnicodeError:
        raise bad_request("The request has text that is not UTF-8.", "Percent-encode keys as UTF-8.") from None


def _arguments(route: Route, request: Request, body: bytes) -> Iterator[tuple[str, Any]]:
    query = _query(route, request)
    for parameter in route.parameters:
        given: list[str] = []
        if parameter.source == "body":
            yield "body", _convert(_parse(body), parameter, "The body", strict=True)
            continue
        if parameter.source == "path":
            given = [unquote(request.path_params[parameter.name], errors="strict")]
        elif parameter.source == "header":
            given = [text.encode("latin-1").decode() for text in request.headers.getlist(parameter.wire_name)]
        else:
            given = query.get(parameter.name, [])
        what = f"The {parameter.source} parameter {parameter.wire_name}"
        if len(given) > 1 and not parameter.repeats:
            raise bad_request(f"{what} is given {len(given)} times.")
        if given:
            yield parameter.name, _convert(given if parameter.repeats else given[0], parameter, what, strict=False)
        elif parameter.default is REQUIRED:
            raise bad_request(f"{what} is missing.")


def _parse(body: bytes) -> Any:
    try:
        return jsonform.parse(body.decode("utf-8-sig"))
    except InvalidValue as error:
        error.hint = error.hint or """The body must be JSON. Text needs double quotes: --json '"hello"'."""
        raise


def _query(route: Route, request: Request) -> dict[str, list[str]]:
    """Parse the query. An unknown name is an error, because a misspelt `bucket` would reach other data."""
    text = request.scope["query_string"].decode()
    if text.count("&") >= QUERY_FIELDS_MAX:
        raise bad_request(f"The query has more than {QUERY_FIELDS_MAX} parameters.")
    query: dict[str, list[str]] = parse_qs(text, keep_blank_values=True, errors="strict")
    known = [parameter.name for parameter in route.parameters if parameter.source == "query"]
    if unknown := sorted(query.keys() - known):
        hint = f"This route takes {', '.join(known) or 'none'}."
        raise bad_request(f"There is no query parameter {unknown[0][:64]!r}.", hint)
    return query


def _convert(given: Any, parameter: Parameter, what: str, strict: bool) -> Any:
    try:
        return msgspec.convert(given, parameter.type, strict=strict)
    except (msgspec.ValidationError, RecursionError) as error:
        raise bad_request(f"{what} is invalid: {error}.") from None
