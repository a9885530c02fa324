"""An API with an OAuth 2 server, in memory and on the test's clock.  It takes the place of the network."""

import itertools
import json
import threading
from urllib.parse import parse_qsl, urlsplit

from crdtsync.hub.connector import Request
from crdtsync.hub.connectors.http import Http
from crdtsync.hub.connectors.httpclient import Response
from tests.hub.clock import clock

__all__ = ["Http"]  # under this module's name, the `hub` fixture runs it on the virtual clock

URL = "http://127.0.0.1:9"  # nothing is sent there
CLIENT = f'url = "{URL}/token", client_id = "the hub", client_secret = "s3cret/+"'
REFRESHING = f'oauth = {{ {CLIENT}, refresh_token = "${{REFRESH}}" }}'


def hub_file(settings, hub=""):
    return f"""
        [hub]
        {hub}
        [entities.item]
        [systems.crm]
        type = "tests.hub.logins.provider:Http"
        url = "{URL}/api"
        poll_interval = "1s"
        {settings}
        [[flows]]
        system = "crm"
        entity = "item"
        direction = "in"
        resource = "items"
        path = "items"
        """


def answer(status, value, **headers):
    return Response(
        status, {name.replace("_", "-"): text for name, text in headers.items()}, json.dumps(value).encode()
    )


class Provider:
    """A refresh token is good for one use, and a second use revokes the login.  Its errors quote the token."""

    def __init__(self):
        self.life, self.rotates = 8, True
        self.items = [{"id": "A", "n": 0}]
        self.access, self.refresh = {}, ""  # the valid ones; access tokens with their expiry
        self.issued, self.reused = [], []
        self.grants, self.requests, self.times, self.statuses = [], [], [], []
        self.before_grant = self.before_request = lambda request: None  # may return a response in place of the usual
        self.after_grant = lambda: None
        self._numbers, self._lock = itertools.count(), threading.Lock()

    def log_in(self):
        """What a person does in a browser.  Returns the refresh token."""
        return self._issue(rotates=True)["refresh_token"]

    def revoke(self):
        self.access, self.refresh = {}, ""

    def request(self, method, url, *, headers=None, body=None, batch=True):
        parts = urlsplit(url)
        request = Request(method, parts.path, dict(headers or {}), body or b"", dict(parse_qsl(parts.query)))
        if parts.path == "/token":
            self.grants.append(request)
            return self.before_grant(request) or self._grant(dict(parse_qsl(body.decode())))
        if "authorization" not in request.headers and "cache-control" in request.headers:  # to prove the login
            return self._list("")
        self.requests.append(request)
        self.times.append(clock.monotonic())
        response = self.before_request(request) or self._list(request.headers.get("authorization", ""))
        self.statuses.append(response.status)
        return response

    def _list(self, authorization):
        if self.access.get(authorization.removeprefix("Bearer "), 0) <= clock.time():
            return answer(401, {"detail": f"Invalid access token: {authorization}"})
        return answer(200, self.items)

    def _grant(self, form):
        with self._lock:
            if form["grant_type"] == "refresh_token" and form["refresh_token"] != self.refresh:
                self.reused.append(form["refresh_token"])
                self.revoke()
                return answer(400, {"error": "invalid_grant", "error_description": f"Not {form['refresh_token']}"})
            tokens = self._issue(rotates=self.rotates and form["grant_type"] == "refresh_token")
        self.after_grant()
        return answer(200, {"token_type": "Bearer", "expires_in": self.life, "scope": "more than asked", **tokens})

    def _issue(self, *, rotates):
        number = next(self._numbers)
        tokens = {"access_token": f"access/{number}/end"}
        if rotates:
            self.access, self.refresh = {}, f"refresh/{number}/end"
            tokens["refresh_token"] = self.refresh
        self.access[tokens["access_token"]] = clock.time() + self.life
        self.issued += tokens.values()
        return tokens
