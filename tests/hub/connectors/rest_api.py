"""A conventional REST API in memory, which generates ids and enforces nothing, and ways to make it fail."""

import itertools
import json
import threading
import time
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest

from crdtsync.hub.connector import Request

LOST = (None, None, {})  # in place of a response: the connection is closed


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def respond(self):
        url, headers = urlsplit(self.path), {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        request = Request(self.command, url.path, headers, body, dict(parse_qsl(url.query)))
        self.server.api.requests.append(request)
        status, value, headers = self.server.api.answer(request)
        if status is None:
            self.close_connection = True
            return
        body = b"" if value is None else json.dumps(value).encode()
        self.send_response(status)
        for name, text in {"content-length": len(body), **headers}.items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = respond

    def log_message(self, *_):
        pass


class RestApi:
    """Replace `answer` to change what it does; `serve` is the usual behaviour."""

    def __init__(self, port):
        self.url, self.requests, self.answer = f"http://127.0.0.1:{port}/api", [], self.serve
        self.tables, self.ids, self.answers = defaultdict(dict), itertools.count(1), {}
        self.items, self.lock, self.filters = self.tables["items"], threading.RLock(), True

    def add(self, table="items", **values):
        with self.lock:
            id = next(self.ids)
            self.tables[table][id] = {**values, "id": id, "at": time.time()}
            return self.tables[table][id]

    def edit(self, id, table="items", /, **values):
        with self.lock:
            self.tables[table][id] = self.tables[table][id] | values | {"at": time.time()}
            return self.tables[table][id]

    def sent(self, method):
        """The bodies."""
        return [json.loads(each.body or "null") for each in self.requests if each.method == method]

    def fail_once(self, method, response=LOST, *, applied=True):
        def answer(request):
            if request.method != method:
                return self.serve(request)
            self.answer = self.serve
            if applied:
                self.serve(request)
            return response

        self.answer = answer

    def serve(self, request):
        table, _, id = request.path.removeprefix("/api/").rstrip("/").partition("/")
        with self.lock:
            if not id:
                return self._list(table, request) if request.method == "GET" else self._create(table, request)
            if not id.isdecimal() or int(id) not in self.tables[table]:
                return 404, {"detail": "Not found."}, {}
            if request.method == "DELETE":
                del self.tables[table][int(id)]
                return 204, None, {}
            if request.method != "GET":
                self.edit(int(id), table, **json.loads(request.body))
            return 200, self.tables[table][int(id)], {}

    def _list(self, table, request):
        query = dict(request.query)
        after, records = int(query.pop("after", 0)), list(self.tables[table].values())
        for name, value in query.items() if self.filters else ():
            records = [each for each in records if str(each.get(name)) == value]
        records = [each for each in records if each["id"] > after]
        link = f"{self.url}/{table}?after={records[4]['id']}" if len(records) > 5 else None
        return 200, {"results": records[:5], "next": link}, {}

    def _create(self, table, request):
        values, token = json.loads(request.body), request.headers.get("idempotency-key")
        if values.get("title") == "refused":
            return 400, {"title": ["Not allowed."]}, {}
        if token is None or token not in self.answers:
            self.answers[token] = self.add(table, **values)
        return 201, self.answers[token], {}


@pytest.fixture
def rest():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.api = RestApi(server.server_port)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.api
        server.shutdown()
