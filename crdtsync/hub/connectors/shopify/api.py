"""A client of the GraphQL Admin API: access tokens, pacing by query cost, and paging."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from email.utils import parsedate_to_datetime
from itertools import chain
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.httpclient import HttpClient, Response, without_secrets
from crdtsync.hub.connectors.shopify.documents import Lookup, Nested
from crdtsync.hub.connectors.shopify.settings import Settings
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.terms import require_current_term

log = logging.getLogger(__name__)

Node = dict[str, Any]

ATTEMPTS = 6  # of a throttled request; the hub's threads share one bucket
WAIT_MAX = 10  # seconds; a longer wait is left to the hub, which can be stopped meanwhile
RENEW_EARLY = 300  # seconds before a token expires
COSTS_MAX = 500
SPARE_POINTS = 1  # waiting for exactly the cost falls short by any rounding or difference between the clocks
ADVICE = {
    401: "Check the credentials, and that the app is installed in the shop.",
    402: "The shop is frozen until its bill is paid.",
    403: "Check the app's access scopes.",
    404: "Check `shop` or `url`.",
    423: "The shop is locked. Contact Shopify.",
}
TOKEN_ADVICE = {
    "shop_not_permitted": "`client_id` works only for an app of the shop's own organisation. Have the merchant create "
    "the app in their Dev Dashboard, or install yours with OAuth and set its offline token as `access_token`.",
    "app_not_installed": "Install the app in the shop.",
}
DAILY_LIMIT = "Daily variant creation limit"  # in the message, if it comes with HTTP 429
NOT_APPROVED = re.compile(r"not approved to (?:use|access) the (\w{1,60}) (?:field|object)")


class Withheld(Unavailable):
    """Shopify does not show the app some protected customer data, whatever its scopes."""

    def __init__(self, names: Iterable[str]) -> None:
        super().__init__(
            f"Shopify withholds protected customer data from the app: {', '.join(sorted(names))}. Webhooks have empty "
            "values for it too. Request access to that data, and to the fields name, email, phone and address, in the "
            "app's settings. An app that was made in the shop's admin may need a higher plan."
        )


class InvalidInput(Unavailable):
    """Shopify ran nothing of a request, because a variable does not fit its type or the request costs too much."""


class AccessDenied(Unavailable):
    """The app lacks a scope, or the shop's plan lacks a feature."""


class DailyLimit(Unavailable):
    """The shop may create no more variants today.  `data` has the responses of the mutations that have run."""

    def __init__(self, data: Node | None = None) -> None:
        super().__init__(
            "The shop has reached Shopify's daily limit for new variants. Replay this letter in 24 hours, with "
            "`crdtsync hub dlq replay`."
        )
        self.data = data or {}


def _refusal(message: str, codes: set[str | None]) -> Unavailable:
    reason = f"Shopify refused a request: {message.rstrip('.')}."
    if "ACCESS_DENIED" in codes:
        return AccessDenied(f"{reason} {ADVICE[403]}")
    is_invalid = not codes.isdisjoint(("INVALID_VARIABLE", "MAX_COST_EXCEEDED")) or message.startswith("Variable")
    return InvalidInput(reason) if is_invalid else Unavailable(reason)


class Api:
    def __init__(self, settings: Settings, folder: Path) -> None:
        self.settings = settings
        self.http = HttpClient(timeout=settings.timeout, ca_file=settings.ca_file and str(folder / settings.ca_file))
        self.url = f"{settings.url}/admin/api/{settings.api_version}/graphql.json"
        self.token, self.token_expires = settings.access_token, 0.0
        self.version = settings.api_version  # the one that last answered
        self.now = 0  # the shop's clock at the last response, in whole seconds since 1970
        self.costs: dict[str, float] = {}  # what each query last asked for
        self.available, self.rate, self.reported = 0.0, 0.0, 0.0  # the bucket, and when it was seen

    def query(self, document: str, **variables: Any) -> Node:
        """The data of a query or mutation.  Raises Unavailable if the response has any error."""
        body = jsontext.dumps({"query": document, "variables": variables})
        for _ in range(ATTEMPTS):
            self._pace(self.costs.get(document, 0))
            if document.lstrip().startswith("mutation"):
                require_current_term()  # a batch takes many requests, and the node may have stood still during one
            answer = self._post(body)
            self._note_cost(document, answer.get("extensions", {}).get("cost"))
            errors = answer.get("errors")
            if not errors and isinstance(data := answer.get("data"), dict):
                return data
            errors = errors if isinstance(errors, list) else [{"message": errors or "no data"}]
            codes = {error.get("extensions", {}).get("code") for error in errors}
            if withheld := {name for error in errors for name in NOT_APPROVED.findall(str(error.get("message")))}:
                raise Withheld(withheld)
            if codes == {"VARIANT_THROTTLE_EXCEEDED"}:
                raise DailyLimit(answer.get("data"))
            if "THROTTLED" not in codes:
                raise _refusal(str(errors[0].get("message"))[:500], codes)
            if not self.rate:
                break
        raise Unavailable("Shopify throttles the app's requests.", retry_after=1)

    def pages(self, document: str, *path: str, after: str | None = None, **variables: Any) -> Iterator[list[Node]]:
        """The nodes of the connection at `path`, page by page.  The document takes the cursor as `$after`."""
        while True:
            found: Any = self.query(document, after=after, **variables)
            for name in path:
                found = found and found[name]
            if not found:
                return
            yield found["nodes"]
            if not found["pageInfo"]["hasNextPage"]:
                return
            after = found["pageInfo"]["endCursor"]

    def lookup(self, lookup: Lookup, ids: Sequence[str]) -> list[Node | None]:
        """The objects with these global ids, complete, with None for each one that is gone."""
        nodes = [node for part in chunks(ids, lookup.size) for node in self.query(lookup.document, ids=part)["nodes"]]
        for node in filter(None, nodes):
            self.complete(node, lookup.nested)
        return nodes

    def complete(self, owner: Node, connections: Iterable[Nested]) -> None:
        """Replace the first page of each of an object's connections by the list of all its nodes."""
        for nested in connections:
            if isinstance(page := owner[nested.name], list):
                continue
            nodes = owner[nested.name] = page["nodes"]
            if page["pageInfo"]["hasNextPage"]:
                after = page["pageInfo"]["endCursor"]
                nodes += chain(*self.pages(nested.more, "node", nested.name, id=owner["id"], after=after))
            if nested.inner:
                for node in nodes:
                    self.complete(node, [nested.inner])

    def _pace(self, cost: float) -> None:
        missing = cost + SPARE_POINTS - self.available
        wait = missing / self.rate - (time.monotonic() - self.reported) if self.rate else 0
        if wait > WAIT_MAX:
            raise Unavailable("Shopify throttles the app's requests.", retry_after=wait)
        if wait > 0:
            time.sleep(wait)

    def _note_cost(self, document: str, cost: Node | None) -> None:
        if cost:
            if len(self.costs) >= COSTS_MAX:
                self.costs.clear()
            self.costs[document], status = cost["requestedQueryCost"], cost["throttleStatus"]
            self.available, self.rate = status["currentlyAvailable"], status["restoreRate"]
            self.reported = time.monotonic()

    def _post(self, body: bytes) -> Node:
        response = self._send(body)
        if response.status == 401 and self.settings.client_id:  # revoked before its time
            self.token_expires = 0
            response = self._send(body)
        if response.status == 429 and DAILY_LIMIT.encode() in response.body:
            raise DailyLimit
        answer = self._decode(response, self.url, ADVICE.get(response.status, ""))
        try:
            self.now = int(parsedate_to_datetime(response.headers.get("date", "")).timestamp())
        except ValueError:
            self.now = int(time.time())
        if (version := response.headers.get("x-shopify-api-version", self.version)) != self.version:
            log.warning(
                "Shopify answers with API version %s instead of %s. Update `api_version`.", version, self.version
            )
            self.version = version
        return answer

    def _send(self, body: bytes) -> Response:
        if self.settings.client_id and time.time() >= self.token_expires:
            self._renew()
        headers = {"Content-Type": "application/json", "X-Shopify-Access-Token": self.token}
        return self.http.request("POST", self.url, headers=headers, body=body)

    def _renew(self) -> None:
        settings, url = self.settings, f"{self.settings.url}/admin/oauth/access_token"
        form = {"grant_type": "client_credentials", "client_id": settings.client_id}
        body = urlencode({**form, "client_secret": settings.client_secret}).encode()
        headers = {"Content-Type": "application/x-www-form-urlencoded", "Accept": "application/json"}
        response = self.http.request("POST", url, headers=headers, body=body)
        advice = "Check `client_id` and `client_secret`, and that the app is installed in the shop."
        granted = self._decode(response, url, self._refusal(response, advice) if 400 <= response.status < 429 else "")
        if not isinstance(granted.get("access_token"), str):
            raise Unavailable(f"{without_secrets(url)} granted no access token. {advice}")
        self.token = granted["access_token"]
        self.token_expires = time.time() + granted.get("expires_in", 86_400) - RENEW_EARLY

    def _refusal(self, response: Response, advice: str) -> str:
        """Shopify's reason for granting no token, which comes as JSON or in a page of HTML, and what to do."""
        body = response.body[:100_000].decode(errors="replace").replace(self.settings.client_secret, "***")
        found = re.search(r'"error"\s*:\s*"(\w{1,60})"|Oauth error (\w{1,60})', body)
        code = (found[1] or found[2]) if found else ""
        described = re.search(r'"error_description"\s*:\s*"([^"\\\n]{1,300})', body)
        reason = ": ".join(filter(None, [code, described and described[1].rstrip(".")]))
        return (f"It says {reason}. " if reason else "") + TOKEN_ADVICE.get(code, advice)

    def _decode(self, response: Response, url: str, advice: str) -> Node:
        if response.status != 200:
            message = f"{without_secrets(url)} answered HTTP {response.status}. {advice}"
            raise Unavailable(message.strip(), retry_after=response.next_look)
        try:
            if isinstance(answer := jsontext.loads(response.body), dict):
                return answer
        except ValueError:
            pass
        raise Unavailable(f"{without_secrets(url)} did not answer with a JSON object. {ADVICE[404]}")
