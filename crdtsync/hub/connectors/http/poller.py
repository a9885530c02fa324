"""Reads a JSON API page by page."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any
from urllib.parse import parse_qsl, urlencode, urljoin, urlsplit

from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.http.records import RecordFields
from crdtsync.hub.connectors.http.settings import HttpOptions, HttpSettings
from crdtsync.hub.connectors.httpclient import HttpClient, Response, without_secrets
from crdtsync.hub.kit import expressions, jsontext
from crdtsync.hub.spec import Flow

NEXT_LINK = re.compile(r'<([^>]*)>[^<]*?;\s*rel\s*=\s*(?:next\b|"(?:[^"]* )?next[ "])', re.IGNORECASE)


class Poller:
    def __init__(self, client: HttpClient, settings: HttpSettings, flow: Flow) -> None:
        self.client, self.resource = client, flow.resource
        self.options: HttpOptions = flow.options
        self.url, self.headers = settings.url_of(self.options.path), settings.request_headers()
        self.fields = RecordFields(self.options)
        self.param = self.options.page_param or self.options.paging

    def url_since(self, moment: float) -> str:
        options, seconds = self.options, max(math.floor(moment - self.options.overlap), 0)
        iso = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        value = {"iso": iso, "seconds": seconds, "milliseconds": seconds * 1000}[options.since_format]
        return _with(self.url, options.since_param, value) if options.since_param else self.url

    def pages(self, url: str) -> Iterator[tuple[list[Event], str]]:
        """The events of each page from `url` on, with the URL of the page after it, or "" for the last."""
        mark, count = url, 0  # Brent's cycle detection, which needs no list of all URLs
        previous: list[Any] = []
        while url:
            asked = time.time()
            response, document, records = self._get(url)
            url = self._next(url, response, document, len(records))
            if url == mark or (url and records and records == previous):
                raise self._failure("repeats its pages. Check `paging`, `page_param` and `next`")
            count, previous = count + 1, records
            if count & (count - 1) == 0:
                mark = url
            yield [self._event(record, asked) for record in records], url

    def _get(self, url: str) -> tuple[Response, Any, list[Any]]:
        if urlsplit(url)[:2] != urlsplit(self.url)[:2]:
            raise self._failure(f"links to {without_secrets(url)}. Credentials are sent only to the host in `url`")
        response = self.client.request("GET", url, headers={"accept": "application/json", **self.headers})
        if response.status != 200:
            reason = f"answered {response.status}. Check `url`, `path` and the credentials"
            raise self._failure(reason, response.retry_after)
        try:
            document = jsontext.loads(response.body)
            records = _search(self.options.records, document)
        except ValueError as error:
            raise self._failure(f"did not send the expected JSON: {error}") from None
        if not isinstance(records, list):
            raise self._failure(f"sent no array at `{self.options.records}`. Set `records` to the path of the array")
        return response, document, records

    def _next(self, url: str, response: Response, document: Any, count: int) -> str:
        paging = self.options.paging
        if paging in ("page", "offset"):
            given = dict(parse_qsl(urlsplit(url).query)).get(self.param, "")
            current = int(given) if given.isdecimal() else int(paging == "page")
            return _with(url, self.param, current + (1 if paging == "page" else count)) if count else ""
        if self.options.next:
            found = _search(self.options.next, document)
        else:
            found = (link := NEXT_LINK.search(response.headers.get("link", ""))) and link[1]
        if not found:
            return ""
        return _with(url, self.param, found) if paging == "cursor" else urljoin(url, str(found))

    def _event(self, record: Any, asked: float) -> Event:
        if not isinstance(record, dict):
            return messages.unreadable(self.resource, messages.text_of(record), "The record is not a JSON object")
        event = Event(self.resource, record, time=asked, current=True)
        self.fields.apply(event)
        return event

    def _failure(self, reason: str, retry_after: float = 0) -> Unavailable:
        return Unavailable(f"{without_secrets(self.url)} {reason}.", retry_after=retry_after)


def _search(expression: str, document: Any) -> Any:
    if not isinstance(document, dict):
        return document if expression == "@" else None
    found = expressions.getter(expression)(document)
    return None if found is expressions.MISSING else found


def _with(url: str, name: str, value: Any) -> str:
    """The URL with one query parameter set."""
    parts = urlsplit(url)
    query = [pair for pair in parse_qsl(parts.query, keep_blank_values=True) if pair[0] != name]
    return parts._replace(query=urlencode([*query, (name, value)])).geturl()
