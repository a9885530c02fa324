"""Proves that an API still accepts the hub's login, before its values or the absence of a record are believed.

Some APIs serve a lapsed token as an anonymous user, who sees only the public records, perhaps with other values.  So
records prove nothing by themselves.  The proof is that the hub gets something which the same request without the
credential does not get, or that its token is new.  If everything is public and the token is fixed, only `login_check`
can give it.

Until a resource has shown the hub something private, each of its answers is compared with the public one.  While they
are equal, a lapse has no value to hide, so only deletions need the proof.

The hub never tries made-up credentials.  That could lock an account, and an API may refuse an unknown token although it
serves an expired one.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, NamedTuple, Protocol

from crdtsync.hub.connector import Notes, Unavailable
from crdtsync.hub.connectors.http.api import Api
from crdtsync.hub.connectors.http.paging import Listed
from crdtsync.hub.connectors.http.poller import JSON, Poller
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.httpclient import Response, without_secrets
from crdtsync.hub.kit import jsontext

PAGES_MAX = 20  # of each listing, in which something private is looked for
REFUSAL_SECONDS = 3600  # for which a refused request is not repeated, since an API may ban a client for many of them
REFUSALS_MAX = 1000  # that are remembered
TRY_LATER = (408, 425, 429)


class View(Protocol):
    """One way to see a resource: its listing, whose addresses are URLs, or its `read`, whose addresses are refs."""

    view_name: str
    id_field: str

    def request_at(self, address: str, *, without: str = "") -> Response: ...

    def records_in(self, response: Response) -> list[Any]: ...


class Answer(NamedTuple):
    view: View
    address: str
    records: list[Any]


class LoginProof:
    def __init__(self, api: Api, system: str, notes: Notes, listings: Callable[[], Iterable[Poller]]) -> None:
        """`listings` gives those of all of the system's resources."""
        self._api, self._notes, self._listings = api, notes, listings
        self.doubt = (
            f"The credentials of {system} may have expired, since it shows the hub no more than it shows without them. "
            "If they have, replace them. If its records are all public, set `login_check`."
        )
        self._proven_at = -math.inf  # when the last proof of `require` began
        # By the credential that was left out, the view and the address.
        self._refused_until = notes.shared("refused without login", dict[tuple[str, str, str], float])
        self._open_until = notes.shared("listed without login", dict[str, float])  # by the view
        self._doubted = notes.shared("doubted logins", dict[str, int])  # by the view, a `login_number`

    def holds(self, own: Poller, doubted: int) -> bool:
        """Raises Unavailable.

        `own` is the listing that lacks a record, and `doubted` the `login_number` of that answer.  The login may have
        been renewed since, so the caller has to ask for the record again.
        """
        return self._is_shown(own, ()) or self._api.has_fresh_token(doubted)

    def require_for_page(self, own: Poller, page: Listed) -> None:
        """Raise Unavailable unless the values of a page can be believed."""
        if not self._api.credentials or not page.records:
            return
        if self._demands_login(own):
            self._note(own, own.url)
        else:
            self.require(own, Answer(own, page.url, own.records_in(page.response)), page.asked, self._api.login_number)

    def require(self, own: Poller, answer: Answer, asked: float, login: int) -> None:
        """Like `require_for_page`, for any answer about the resource, with its time and its `login_number`."""
        api, now, name = self._api, time.time(), answer.view.view_name
        if not api.credentials:
            return
        has_private = self._witness(own) or self._witness(answer.view)
        if not has_private and not any(map(own.is_deleted_by_omission, answer.records)):
            self.compare(answer)
            return
        is_proven = asked < self._proven_at or self._is_shown(own, (answer,))
        is_replacement = self._doubted.pop(name, login) < login and api.has_young_token
        if api.login_number != login or not (is_proven or is_replacement):
            self._doubted[name] = login
            api.renew()  # for the next attempt
            raise Unavailable(f"The hub has stopped reading. {self.doubt}")
        if not is_proven:  # even a new token is shown nothing private any more
            for view in (own, answer.view):
                self._notes.put(_witness_note(view), None)
        self._proven_at = self._proven_at if asked < self._proven_at else now

    def compare(self, answer: Answer) -> bool:
        """Return whether an answer has something private.  If so, the later answers of its view need a proof."""
        return any(self._is_private(answer, credential) for credential in self._api.credentials)

    def notices_lapse(self, own: Poller) -> bool:
        """Return whether no lapse can pass unnoticed in a listing, since it needs a proof or has no login."""
        return not self._api.credentials or self._witness(own) is not None or self._demands_login(own)

    def _demands_login(self, own: Poller) -> bool:
        """Whether the listing is refused without each credential, so that any page of it is a proof."""
        if own.is_nested or time.monotonic() < self._open_until.get(own.view_name, -math.inf):
            return False
        if all(self._public(own, own.url, each) is None for each in self._api.credentials):
            return True
        self._open_until[own.view_name] = time.monotonic() + REFUSAL_SECONDS
        return False

    def _is_shown(self, own: Poller, given: tuple[Answer, ...]) -> bool:
        if self._api.login_check_url and is_login_check_private(self._api, self._refused_until):
            return True
        return all(
            any(self._is_private(answer, credential) for answer in self._answers(own, given) if answer.records)
            for credential in self._api.credentials
        )

    def _answers(self, own: Poller, given: tuple[Answer, ...]) -> Iterator[Answer]:
        """Those that may be private, the likeliest first."""
        for view in dict.fromkeys([*(each.view for each in given), own]):
            if address := self._witness(view):
                yield Answer(view, address, view.records_in(view.request_at(address)))
        yield from given
        others = (each for each in self._listings() if each.url != own.url)
        for poller in sorted([own, *others], key=lambda each: each.is_nested):
            try:
                for page, _ in islice(poller.pages(poller.url, warns=False), PAGES_MAX):
                    yield Answer(poller, page.url, poller.records_in(page.response) if page.records else [])
            except Unavailable:
                if poller is own:
                    raise

    def _is_private(self, answer: Answer, credential: str) -> bool:
        """Whether it has a record, a field or a value that the API does not show without the credential."""
        view, address = answer.view, answer.address
        hidden, public = self._values(view, answer.records), self._public(view, address, credential)
        if public is None and self._witness(view) == address:
            return True
        if public is not None:
            if public.status >= 300 or public.headers.get("age", "0") != "0":  # a cache may lack the newest records
                return False
            hidden -= self._values(view, view.records_in(public))
        # A value that is not shown again has only changed in between.
        if not hidden or hidden.isdisjoint(self._values(view, view.records_in(view.request_at(address)))):
            return False
        self._note(view, address)
        return True

    def _public(self, view: View, address: str, credential: str) -> Response | None:
        """The answer without the credential, or None if that is refused."""
        key = credential, view.view_name, address
        return _unless_refused(self._refused_until, key, lambda: view.request_at(address, without=credential))

    def _values(self, view: View, records: list[Any]) -> set[tuple[bytes, str, bytes]]:
        """Each with its field and its record's id.  A link that repeats the request's key is not private."""
        return {
            (jsontext.dumps(search(view.id_field, record)), field, text)
            for record in records
            if isinstance(record, dict)
            for field, value in record.items()
            if not self._api.has_key_in(text := jsontext.dumps(value))
        }

    def _witness(self, view: View) -> str | None:
        """The address at which a view has last shown something private."""
        address: str | None = self._notes.get(_witness_note(view))
        return address

    def _note(self, view: View, address: str) -> None:
        if self._witness(view) != address:
            self._notes.put(_witness_note(view), address)


def is_login_check_private(api: Api, refused_until: dict[tuple[str, str, str], float]) -> bool:
    """Whether the API refuses `login_check` without each credential.  Raises Unavailable if it refuses the hub too."""
    url, headers = api.login_check_url, {"accept": JSON, "cache-control": "no-cache"}
    if not 200 <= (response := api.request("GET", url, headers=headers)).status < 300:
        message = f"{without_secrets(url)} answered {response.status}. Check the credentials and `login_check`."
        raise Unavailable(message, retry_after=response.retry_after)
    asks = {each: partial(api.request_without, each, "GET", url, headers=headers) for each in api.credentials}
    return all(_unless_refused(refused_until, (each, "", url), ask) is None for each, ask in asks.items())


def _unless_refused(
    refused_until: dict[tuple[str, str, str], float], key: tuple[str, str, str], ask: Callable[[], Response]
) -> Response | None:
    if time.monotonic() < refused_until.get(key, -math.inf):
        return None
    response = ask()
    if not 300 <= response.status < 500 or response.status in TRY_LATER or response.retry_after:
        return response
    if len(refused_until) >= REFUSALS_MAX:
        refused_until.clear()
    refused_until[key] = time.monotonic() + REFUSAL_SECONDS
    return None


def _witness_note(view: View) -> str:
    return f"private/{view.view_name}"
