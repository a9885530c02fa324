"""Reads a JSON API page by page."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from typing import Any

from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.http.api import Api
from crdtsync.hub.connectors.http.calls import Call, fill, parameter_of, with_parameter
from crdtsync.hub.connectors.http.options import HttpOptions
from crdtsync.hub.connectors.http.paging import Listed, Paging
from crdtsync.hub.connectors.http.records import RecordFields, search, zone_of
from crdtsync.hub.connectors.http.settings import HttpSettings
from crdtsync.hub.connectors.http.shifts import Shifts
from crdtsync.hub.connectors.httpclient import Response, without_secrets
from crdtsync.hub.kit import jsontext
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub")

JSON = "application/json"
REPEATS_MAX = 5  # of one page in a row.  A record that is added meanwhile can push the last one to the next page
EMPTY_PAGES = 20  # in a row end a listing, since some APIs always have a next page
EMPTY_PAGES_MAX = 10_000  # in a row, while the API says that it has more records
NO_LISTING = (400, 403, 404, 405, 422, 501)
RECORD_ARRAYS = ("data", "results", "items", "records", "value")
PAGING_ADVICE = 'Set `paging` and `next` so that the hub reads all pages, or paging = "none" if there is only one'

RequireLogin = Callable[["Poller", Listed], None]  # `LoginProof.require_for_page`


class NoListing(Unavailable):
    """The API does not answer the call that lists the records with a listing, and would not do so later."""


class _Progress:
    """Counts what one listing has read, and notices when it would never end."""

    def __init__(self, url: str) -> None:
        self.pages = self.records = self.empty_pages = self._repeats = 0
        self._mark = url  # for Brent's cycle detection, which needs no list of all URLs
        self._previous: list[Any] = []

    def note(self, page: Listed, following: str) -> bool:
        """Returns whether the listing is endless."""
        self.pages, self.records = self.pages + 1, self.records + len(page.records)
        self.empty_pages = 0 if page.records else self.empty_pages + 1
        self._repeats = self._repeats + 1 if page.records and page.records == self._previous else 0
        is_stuck = following == self._mark or self._repeats > REPEATS_MAX or self.empty_pages > EMPTY_PAGES_MAX
        self._previous = page.records
        if self.pages & (self.pages - 1) == 0:
            self._mark = following
        return bool(following) and is_stuck


class Poller:
    """Polls one resource."""

    is_nested = False  # its listing takes a request for each parent

    def __init__(self, api: Api, settings: HttpSettings, flow: Flow, require_login: RequireLogin) -> None:
        self._api, self._settings, self._flow, self._require_login = api, settings, flow, require_login
        self._options: HttpOptions = flow.options
        self._fields = RecordFields(self._options)
        self._call: Call = self._options.list_call
        self.url, self.id_field = self.url_of(self._target()), self._options.id_field
        self.view_name = f"list/{flow.resource}"
        self.paging, self._has_warned, self._had_records = Paging(self._options, self.url), False, False

    def _target(self) -> str:
        """A path from before there were placeholders may have braces of its own."""
        return self._call.target() if self._options.is_rest or self._options.list else self._options.path

    def url_of(self, target: str) -> str:
        """With the parameters that all of the flow's requests have."""
        if query := Call("GET", f"?{self._options.query}").target().removeprefix("?"):
            target += ("&" if "?" in target else "?") + query
        return self._settings.url_of(target)

    def url_after(self, counter: int | None) -> str:
        return self.url if counter is None else self._url_with_since(str(counter))

    def url_since(self, moment: float) -> str:
        options, seconds = self._options, max(math.floor(moment - self._options.overlap), 0)
        if not options.since_param:
            return self.url
        iso = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        forms = {"iso": iso, "seconds": str(seconds), "milliseconds": str(seconds * 1000)}
        return self._url_with_since(forms.get(options.since_format) or self._local_time(seconds))

    def _url_with_since(self, since: str) -> str:
        options = self._options
        return with_parameter(self.url, options.since_param, fill(options.since_value or "{since}", {"since": since}))

    def _local_time(self, seconds: int) -> str:
        """In the hour that a change of the clocks repeats, the API may take a time for the later of the two."""
        moment = datetime.fromtimestamp(seconds, zone_of(self._options))
        repeated = moment.replace(fold=1).timestamp() - moment.replace(fold=0).timestamp()
        return datetime.fromtimestamp(moment.replace(fold=0).timestamp() - repeated, moment.tzinfo).strftime(
            self._options.since_format
        )

    def pages(self, url: str, *, warns: bool = True, rechecks: bool = False) -> Iterator[tuple[Listed, str]]:
        """Each page of the listing from `url` on, with the URL of the page after it, or "" for the last.

        `rechecks`: no record may be skipped, which can take twice as many requests; see `shifts`.
        """
        method, content = self._call.method, self._call.content()
        return self.pages_of(method, url, content, warns=warns, rechecks=rechecks, is_listing=True)

    def position_after(self, page: Listed, following: str) -> str:
        """Where a listing that `rechecks` goes on after a restart.  Records may move up a page until then."""
        return page.url if following and self.paging.is_positional(following) else following

    def pages_of(
        self, method: str, url: str, content: dict[str, Any] | None, *,
        warns: bool = False, rechecks: bool = False, is_listing: bool = False,
    ) -> Iterator[tuple[Listed, str]]:  # fmt: skip
        """Like `pages`, for any call that lists records of the resource.  Unless it `is_listing`, none are expected."""
        get, is_whole = partial(self._get, method, content=content), url == self.url
        shifts, progress = Shifts(self.paging, self._options.id_field, get), _Progress(url)
        while url:
            page = self._first(get, url) if is_listing and not progress.pages else get(url)
            if rechecks and self.paging.is_positional(url):
                yield from ((each, url) for each in shifts.skipped(page, progress.records))
            if page is None:
                return
            if rechecks:
                shifts.note(page)
            url = self._api.without_keys(self.paging.after(page))
            if progress.note(page, url):
                raise self.failure("repeats its pages. Check `paging`, `page_param` and `next`")
            if url and progress.empty_pages >= EMPTY_PAGES and not self.paging.says_more(page):
                self._warn(f"has sent {EMPTY_PAGES} empty pages in a row, which end the listing", "Set `has_more`")
                url = ""
            elif not url:
                self._check_end(page, progress, warns=warns, is_whole=is_whole)
            yield page, url

    def _first(self, get: Callable[[str], Listed | None], url: str) -> Listed | None:
        """Some APIs answer a revoked token with no records.  A poll that had some usually shows the last one again."""
        page, api = get(url), self._api
        if page is None:
            return None
        if not page.records:
            has_emptied = self._had_records and api.may_hide_lapse
            if api.renew(0) if has_emptied else url == self.url and api.renew():
                page = get(url) or page
        self._had_records = bool(page.records)
        return page

    def _check_end(self, last: Listed, progress: _Progress, *, warns: bool, is_whole: bool) -> None:
        is_first = progress.pages == 1
        doubt = self.paging.proof_of_more(last, is_first=is_first)
        if doubt and self._options.is_rest:
            raise self.failure(f"{doubt}. {PAGING_ADVICE}")
        if is_whole and not doubt:
            doubt = self.paging.sign_of_more(last, progress.records, is_first=is_first)
        if warns:
            self._warn(doubt)

    def _warn(self, doubt: str, advice: str = PAGING_ADVICE) -> None:
        if doubt and not self._has_warned:
            self._has_warned = True
            log.warning("%s: %s", self._flow.name, self.failure(f"{doubt}. {advice}"))

    def _get(self, method: str, url: str, content: dict[str, Any] | None) -> Listed | None:
        """None for a page past the end."""
        asked = time.time()
        response = self._request(method, url, content)
        number = parameter_of(url, self.paging.parameter)
        is_later = self.paging.is_numbered and number not in (None, parameter_of(self.url, self.paging.parameter))
        if response.status in (404, 416) and is_later:
            return None
        if response.status not in (200, 206):
            reason = f"answered {response.status}. Check `url`, `path` and the credentials"
            failure = self.failure(reason, response.retry_after)
            raise NoListing(str(failure)) if response.status in NO_LISTING else failure
        try:
            document = jsontext.loads(response.body)
            records = self._records(document)
        except ValueError as error:
            raise self.failure(f"did not send the expected JSON: {error}") from None
        if not isinstance(records, list):
            reason = f"sent no array at `{self._options.records}`. Set `records` to the path of the array"
            raise NoListing(str(self.failure(reason)))
        return Listed(url, response, document, records, asked)

    def request_at(self, address: str, *, without: str = "") -> Response:
        """Ask for one page of the listing, `without` one of the API's credentials if that is given."""
        return self._request(self._call.method, address, self._call.content(), without)

    def records_in(self, response: Response) -> list[Any]:
        """An answer that is no page of the listing has none."""
        try:
            records = self._records(jsontext.loads(response.body)) if response.status in (200, 206) else None
        except ValueError:
            records = None
        return records if isinstance(records, list) else []

    def _request(self, method: str, url: str, content: dict[str, Any] | None, without: str = "") -> Response:
        """A call with a body has the page and the time in that.  Positions are URLs all the same."""
        request = partial(self._api.request_without, without) if without else self._api.request
        if content is None:
            return request(method, url, headers={"accept": JSON})
        numbers = {self.paging.parameter: self.paging.is_numbered}
        numbers[self._options.since_param] = (
            bool(self._options.counter_field) or "seconds" in self._options.since_format
        )
        for name, is_number in numbers.items():
            if name and (value := parameter_of(url, name)) is not None:
                content = content | {name: int(value) if is_number and value.isdecimal() else value}
                url = with_parameter(url, name, None)
        headers = {"accept": JSON, "content-type": JSON}
        return request(method, url, headers=headers, body=jsontext.dumps(content))

    def _records(self, document: Any) -> Any:
        if self._options.records != "@" or not isinstance(document, dict):
            return search(self._options.records, document)
        name = self._options.path.partition("?")[0].rstrip("/").rpartition("/")[2].removesuffix(".json")
        arrays = (document.get(each) for each in (name, self._flow.resource, *RECORD_ARRAYS))
        return next((each for each in arrays if isinstance(each, list)), None)

    def is_deleted(self, record: dict[str, Any]) -> bool:
        """By `deleted_when`."""
        event = Event(self._flow.resource, record)
        self._fields.apply(event)
        return event.deleted

    def is_deleted_by_omission(self, record: Any) -> bool:
        return isinstance(record, dict) and self._fields.is_deleted_by_omission(record)

    def event(self, record: Any, asked: float) -> Event:
        if not isinstance(record, dict):
            return messages.unreadable(self._flow.resource, messages.text_of(record), "The record is not a JSON object")
        event = Event(self._flow.resource, record, time=asked, current=True)
        self._fields.apply(event)
        return event

    def events(self, page: Listed) -> list[Event]:
        """Raises Unavailable."""
        if self._flow.inbound:
            self._require_login(self, page)
        return [self.event(record, page.asked) for record in page.records]

    def failure(self, reason: str, retry_after: float = 0) -> Unavailable:
        return Unavailable(f"{without_secrets(self.url)} {reason}.", retry_after=retry_after)
