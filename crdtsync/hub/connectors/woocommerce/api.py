"""A client of WooCommerce's REST API: authentication, errors, and paging that does not skip items."""

from __future__ import annotations

import base64
import hmac
import re
import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from contextvars import Context
from dataclasses import replace
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

from crdtsync.hub.connector import Notes, Result, Unavailable
from crdtsync.hub.connectors.httpclient import HttpClient, NotSent, Response, without_secrets
from crdtsync.hub.connectors.woocommerce import clock_changes
from crdtsync.hub.connectors.woocommerce.bodies import error_status, json_in
from crdtsync.hub.connectors.woocommerce.events import Item, modified
from crdtsync.hub.connectors.woocommerce.settings import Settings
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.terms import require_current_term
from crdtsync.support.clock import SYSTEM_CLOCK, Clock

PAGE = 100  # the most items in a page or a batch
WORKING_SECONDS = 30  # for which a killed hub's request is awaited before a person is asked.  PHP's default limit
ADVICE = {
    401: "Check `key`, `key_secret` and the key's permissions. If the web server drops headers, set query_auth = true.",
    403: "The key's user must be an administrator or a shop manager.",
    404: "Check `url`, and that the site's permalinks are not set to Plain.",
}
# WordPress links to its API, or to the next page of a list, under the site's own address.
OWN_LINK = re.compile(r"<https?://([^<>?\s]+?)(?:/index\.php)?/wp-json/")
PLAIN_PERMALINKS = "Under Settings > Permalinks in WordPress, choose any structure but Plain."


class Refused(Unavailable):
    """An error response in the API's own format."""

    def __init__(self, message: str, response: Response, code: str, details: Any = None) -> None:
        super().__init__(message, retry_after=response.next_look)
        self.status, self.code = response.status, code
        self.details: Item = details if isinstance(details, dict) else {}

    def rejection(self, *codes: str) -> Result:
        """The result of a write whose item is at fault, as it also is with these codes.  Any other error is raised."""
        if self.status in (400, 409, 410, 413) or is_gone(self.code) or self.code in codes:
            return Result("rejected", str(self))
        raise self


class Gone(Refused):
    """The shop says that the object does not exist."""


class Unanswered(Unavailable):
    """The shop may still be working on the request."""


class Rejected(Exception):
    """One write cannot succeed as it is.  The message says what to do."""


def is_gone(code: str) -> bool:
    """Whether an error code says that the object does not exist."""
    return code.endswith(("_invalid_id", "_already_trashed"))


def after(seconds: float) -> dict[str, str]:
    """The query for items that were modified after a time.  Around a change of the clocks it finds older ones too."""
    return {"modified_after": _text(clock_changes.safe_before(seconds)), "dates_are_gmt": "true"}


def path_of(resource: str, parent_id: int) -> str:
    return f"products/{parent_id:d}/variations" if parent_id else resource


def _text(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(max(seconds, 0)))


def _date_of(response: Response) -> int | None:
    try:
        return int(parsedate_to_datetime(response.headers.get("date", "")).timestamp())
    except ValueError:
        return None


def _advice(url: str, response: Response) -> str:
    if 300 <= response.status < 400:
        asked, target = urlsplit(url), urlsplit(response.headers.get("location", ""))
        # With plain permalinks, WordPress takes the API's address for a page's, and adds a slash.
        if target.path == asked.path + "/":
            return PLAIN_PERMALINKS
        return "Set `url` to the address that it redirects to."
    return ADVICE[404] if response.status == 200 else ADVICE.get(response.status, "")


class Api:
    clock_offset: float | None = None  # of the shop's clock from the hub's, as the last response has shown it

    def __init__(
        self, settings: Settings, folder: Path, clock: Clock = SYSTEM_CLOCK, notes: Notes | None = None
    ) -> None:
        self.settings, self.clock, self.notes = settings, clock, notes or Notes()
        self.base = f"{without_secrets(settings.url).rstrip('/')}/wp-json/wc/v3/"
        self.http = HttpClient(timeout=settings.timeout, ca_file=settings.ca_file and str(folder / settings.ca_file))

    def call(self, method: str, path: str, query: Mapping[str, Any] | None = None, body: Any = None) -> Any:
        return self._request(method, path, query or {}, body)[0]

    def add(self, path: str, body: Item) -> Any:
        """Add to an order what the caller has not found there.  Only a person repeats an unanswered request."""
        name = f"unanswered {path} {body!a}"
        sent = self.notes.get(name)  # True, or the time at which a hub has sent it that was then killed
        if sent and sent is not True and 0 <= self.clock.time() - sent < WORKING_SECONDS:
            raise Unavailable(f"The shop may still be adding to {path}. The hub waits, and looks again.", retry_after=2)
        if sent:
            self.notes.put(name, None)
            raise Rejected(
                f"The shop has not answered the request to add to {path}, and may still be working on it. Wait until "
                "it is idle, and replay this letter, which adds only what is missing."
            )
        self.notes.put(name, self.clock.time())
        is_unanswered = False
        try:
            self.notes.sync()
            return self.call("POST", path, body=body)
        except Unanswered as error:
            is_unanswered = True
            raise Unavailable(str(error), retry_after=self.settings.timeout) from None
        finally:  # in a context of its own, since a task whose term is over may not write
            Context().run(self.notes.put, name, is_unanswered or None)

    def one(self, path: str, query: Mapping[str, Any] | None = None) -> Item | None:
        """An item, even one in the trash.  None if the shop says that it does not exist."""
        try:
            item: Item = self.call("GET", path, query)
        except Gone:
            return None
        return item

    def refunds(self, order_id: int) -> list[Item]:
        """With their lines and times, which the order lacks."""
        try:
            return list(self.all(f"orders/{order_id:d}/refunds", {}))
        except Refused as error:
            if error.status == 404:  # the order was deleted just now
                return []
            raise

    def now(self, path: str) -> int:
        """The shop's clock, which dates its items."""
        return _date_of(self._glance(path)) or int(self.clock.time())

    def shop_time(self) -> float:
        """Like `now`, without a request."""
        return self.clock.time() + (self.clock_offset or 0)

    def site(self, path: str) -> str:
        """The address that the site has in its own settings, without the scheme.  Empty if a proxy withholds it."""
        found = OWN_LINK.search(self._glance(path).headers.get("link", ""))
        return found[1].lower() if found else ""

    def _glance(self, path: str) -> Response:
        """The cheapest request for a list."""
        return self._request("GET", path, {"per_page": 1, "_fields": "id"})[1]

    def page(self, path: str, query: Mapping[str, Any]) -> tuple[list[Item], int]:
        """One page, and the number of items on all pages."""
        items, response = self._request("GET", path, {"per_page": PAGE, **query})
        if not isinstance(items, list) or not all(isinstance(item, dict) and "id" in item for item in items):
            raise Unavailable(f"{self.base}{path} did not return a list of items. {ADVICE[404]}")
        total = response.headers.get("x-wp-total", "")
        if not total.isdigit() and len(items) == PAGE:
            raise Unavailable(f"{self.base}{path} lacks the header X-WP-Total. Let the site's proxy pass it on.")
        return items, int(total) if total.isdigit() else len(items)

    def pages(self, path: str, query: Mapping[str, Any], start: int = 0) -> Iterator[tuple[list[Item], int, int]]:
        """(items, page number, total) of every page, from the last one, or from `start`, down to the first.

        Pages are offsets, so an item that leaves the list moves later ones to earlier pages.  Going backwards repeats
        those, where going forwards would skip them.
        """
        query = {**query, "orderby": "id", "order": "asc"}
        items, total = self.page(path, query)
        if total <= PAGE:
            yield items, 1, total
            return
        last = -(-total // PAGE)
        for number in range(min(start or last, last), 0, -1):
            yield self.page(path, {**query, "page": number})[0], number, total

    def all(self, path: str, query: Mapping[str, Any]) -> Iterator[Item]:
        return (item for items, _, _ in self.pages(path, query) for item in items)

    def by_id(self, path: str, ids: Sequence[int], query: Mapping[str, Any] | None = None) -> dict[int, Item]:
        """The items with these ids that exist and are not in the trash."""
        lists = (",".join(map(str, some)) for some in chunks(ids, PAGE))
        try:
            pages = [self.page(path, {**(query or {}), "include": text})[0] for text in lists]
        except Gone:  # the parent of variations
            return {}
        return {item["id"]: item for items in pages for item in items}

    def changed(self, path: str, query: Mapping[str, Any], since: int, until: int) -> Iterator[list[Item]]:
        """The items modified after `since`, at least up to `until`.  Each page starts at the last one's time."""
        while since < until:
            items, _ = self.page(path, {**query, **after(since), "orderby": "modified", "order": "asc"})
            if len(items) < PAGE:
                yield [item for item in items if not 0 < modified(item) <= since]
                return
            last = modified(items[-1])
            if any(map(clock_changes.is_skipped, (since, last - 1, last + 1))):  # times cannot delimit pages here
                for items, _, _ in self.pages(path, {**query, **after(since)}):
                    yield [item for item in items if modified(item) > since]
                return
            if last < since:
                raise Unavailable(f"{self.base}{path} ignores modified_after. Polling needs WooCommerce 5.8 or later.")
            yield [item for item in items if modified(item) < last]
            # The page may end in the middle of a second, and items of one second come in no fixed order.
            second = {**query, **after(last - 1), "modified_before": _text(last + 1)}
            yield from (items for items, _, _ in self.pages(path, second))
            since = max(last, since + 1)

    def _request(self, method: str, path: str, query: Mapping[str, Any], body: Any = None) -> tuple[Any, Response]:
        if method != "GET":
            require_current_term()  # a batch takes many requests, and the node may have stood still during one
        url, settings = self.base + path, self.settings
        headers = {"Accept": "application/json", "User-Agent": "crdtsync"}
        if url.startswith("http:"):
            query = self._signed(method, url, query)
        elif settings.query_auth:
            query = {**query, "consumer_key": settings.key, "consumer_secret": settings.key_secret}
        else:
            headers["Authorization"] = (
                "Basic " + base64.b64encode(f"{settings.key}:{settings.key_secret}".encode()).decode()
            )
        if body is not None:
            headers["Content-Type"], body = "application/json", jsontext.dumps(body)
        response = self._send(method, f"{url}?{urlencode(query, quote_via=quote)}", headers, body)
        content = json_in(response.body)
        if response.status == 200 and (status := error_status(content)):
            response = replace(response, status=status)
        if 200 <= response.status < 300 and content is not None:
            return content, response
        failed, advice = f"{method} {url} returned {response.status}", _advice(url, response)
        if isinstance(content, dict) and "code" in content:
            kind = Gone if is_gone(code := str(content["code"])) else Refused
            raise kind(f"{failed}: {content.get('message')} {advice}".strip(), response, code, content.get("data"))
        failure = Unanswered if response.status in (502, 504) else Unavailable  # a proxy has given up
        raise failure(f"{failed} without JSON. {advice}".strip(), retry_after=response.next_look)

    def _send(self, method: str, url: str, headers: dict[str, str], body: bytes | None) -> Response:
        try:
            response = self.http.request(method, url, headers=headers, body=body)
        except NotSent:
            raise
        except Unavailable as error:
            raise Unanswered(str(error), retry_after=error.retry_after) from None
        if date := _date_of(response):
            self.clock_offset = date - self.clock.time()
        return response

    def _signed(self, method: str, url: str, query: Mapping[str, Any]) -> dict[str, Any]:
        """One-legged OAuth 1.0a, the only method that WooCommerce accepts over plain HTTP."""
        signed = {
            **query,
            "oauth_consumer_key": self.settings.key,
            "oauth_nonce": secrets.token_hex(16),
            "oauth_signature_method": "HMAC-SHA256",
            "oauth_timestamp": int(self.clock.time()),
        }
        parameters = urlencode(sorted(signed.items()), quote_via=quote)
        text = "&".join(quote(part, safe="") for part in (method, url, parameters))
        digest = hmac.digest(f"{self.settings.key_secret}&".encode(), text.encode(), "sha256")
        return signed | {"oauth_signature": base64.b64encode(digest).decode()}
