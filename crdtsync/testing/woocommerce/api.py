"""The REST API of the WooCommerce stand-in, `/wp-json/wc/v3`: who may call it, and which route answers."""

from __future__ import annotations

import base64
import hmac
import json
import re
import time
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from crdtsync.testing.webhooks import Request, Response
from crdtsync.testing.woocommerce.calls import Call, Routes, Site
from crdtsync.testing.woocommerce.hooks import Hooks
from crdtsync.testing.woocommerce.posts import ApiError
from crdtsync.testing.woocommerce.product_api import ProductApi
from crdtsync.testing.woocommerce.term_api import TermApi

ROUTE = re.compile(r"/wp-json/wc/v3/(.+?)(?:/(\d+|batch))?")
OWNER = re.compile(r"(?<=/)\d+(?=/)")
OAUTH_SECONDS = 15 * 60


@dataclass(slots=True)
class Key:
    key: str
    secret: str
    permissions: str  # read, write or read_write


class Api:
    """`routes` are those besides the catalogue's and the webhooks'."""

    def __init__(self, site: Site, key: Key, hooks: Hooks, routes: Routes) -> None:
        self.url, self.key = site.server.url, key
        self._site, self._hooks = site, hooks
        self._routes = ProductApi(site).routes | TermApi(site).routes | {"webhooks": self._webhooks} | routes

    def handle(self, request: Request) -> Response:
        try:
            self._authenticate(request)
            response = self._route(request)
        except ApiError as error:
            return Response(error.status, error.body)
        except (ValueError, KeyError, TypeError, AttributeError, ArithmeticError) as error:
            return Response(400, ApiError(400, "rest_invalid_param", f"Invalid parameter(s): {error}").body)
        if "_fields" in request.query:
            response.body = _only(request.query["_fields"].split(","), response.body)
        return response

    def _authenticate(self, request: Request) -> None:
        """Over plain HTTP, WooCommerce accepts only OAuth 1.0a."""
        credentials = base64.b64encode(f"{self.key.key}:{self.key.secret}".encode()).decode()
        if self.url.startswith("https:") and request.headers.get("authorization") == f"Basic {credentials}":
            return
        query = dict(request.query)
        if not (signature := query.pop("oauth_signature", "")):
            raise ApiError(401, "woocommerce_rest_cannot_view", "Sorry, you cannot list resources.")
        parts = (request.method, self.url + request.path, urlencode(sorted(query.items()), quote_via=quote))
        text = "&".join(quote(part, safe="") for part in parts)
        digest = "sha1" if query["oauth_signature_method"] == "HMAC-SHA1" else "sha256"
        expected = base64.b64encode(hmac.digest(f"{self.key.secret}&".encode(), text.encode(), digest)).decode()
        needed = "read" if request.method == "GET" else "write"
        for failed, message in (
            (query["oauth_consumer_key"] != self.key.key, "Consumer key is invalid."),
            (signature != expected, "Invalid signature - provided signature does not match."),
            (abs(int(query["oauth_timestamp"]) - time.time()) > OAUTH_SECONDS, "Invalid timestamp."),
            (needed not in self.key.permissions, f"The API key provided does not have {needed} permissions."),
        ):
            if failed:
                raise ApiError(401, "woocommerce_rest_authentication_error", message)

    def _route(self, request: Request) -> Response:
        match = ROUTE.fullmatch(request.path)
        if match and (handler := self._routes.get(OWNER.sub("ID", match[1]))):
            tail, owner = match[2] or "", OWNER.search(match[1])
            number = int(tail) if tail.isdigit() else 0
            route = ("PUT" if request.method == "POST" and number else request.method, "id" if number else tail)
            call = Call(request, route, number, int(owner[0]) if owner else 0, json.loads(request.body or b"{}"))
            if response := handler(call):
                return response
        raise ApiError(404, "rest_no_route", "No route was found matching the URL and request method.")

    def _webhooks(self, call: Call) -> Response | None:
        hooks, body = self._hooks, call.body
        match call.route:
            case "GET", "":
                return self._site.page_of(
                    call, list(hooks.by_topic.values()) if self._site.server.webhook_url else [], hooks.shape
                )
            case "POST", "":
                return Response(201, hooks.shape(hooks.create(body["topic"], body["delivery_url"], body["secret"])))
            case "PUT", "id":
                hook = {hook.id: hook for hook in hooks.by_topic.values()}[call.number]
                hook.status = body["status"]
                return Response(200, hooks.shape(hook))
            case "DELETE", "id" if call.is_forced:
                topic = {hook.id: hook.topic for hook in hooks.by_topic.values()}[call.number]
                return Response(200, hooks.shape(hooks.by_topic.pop(topic)))
        return None


def _only(names: list[str], body: Any) -> Any:
    if isinstance(body, list):
        return [_only(names, item) for item in body]
    return {name: value for name, value in body.items() if name in names}
