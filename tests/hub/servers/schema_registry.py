"""A stand-in for Confluent's schema registry, which no package registry has.  Confluent's own clients work with it."""

import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

import pytest


def error(code, message):
    return int(str(code)[:3]), {"error_code": code, "message": message}


class Handler(BaseHTTPRequestHandler):
    def answer(self):
        registry, path = self.server, urlsplit(self.path).path
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        registry.requests.append(f"{self.command} {path}")
        if registry.authorization not in ("", self.headers.get("authorization")):
            status, content = error(401, "Unauthorized")
        else:
            with registry.lock:
                status, content = registry.fault or registry.route(self.command, path, json.loads(body or "null"))
        encoded = json.dumps(content).encode()
        self.send_response(status)
        self.send_header("content-type", "application/vnd.schemaregistry.v1+json")
        self.send_header("content-length", len(encoded))
        self.end_headers()
        self.wfile.write(encoded)

    do_GET = do_POST = answer

    def log_message(self, *_):
        pass


class SchemaRegistry(ThreadingHTTPServer):
    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.schemas, self.subjects = [], {}  # a schema's id is its place from 1; a subject is a list of ids
        self.requests, self.lock = [], threading.Lock()
        self.authorization = ""  # the header that it demands
        self.fault = None  # (status, body) for every request
        self.compatible = True  # it does not compare schemas itself

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,)).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def add(self, subject, schema, **more):
        """Register a schema, and return the bytes that begin its messages."""
        return b"\0" + self.register(subject, {"schema": json.dumps(schema), **more}).to_bytes(4)

    def register(self, subject, entry):
        if entry not in self.schemas:
            self.schemas.append(entry)
        id, versions = self.schemas.index(entry) + 1, self.subjects.setdefault(subject, [])
        if id not in versions:
            versions.append(id)
        return id

    def route(self, method, path, body):
        if path == "/subjects":
            return 200, list(self.subjects)
        if match := re.fullmatch(r"/schemas/ids/(\d+)", path):
            found = self.schemas[int(match[1]) - 1 : int(match[1])]
            return (200, found[0]) if found else error(40403, "Schema not found")
        if not (match := re.fullmatch(r"(/compatibility)?/subjects/([^/]+)(/versions)?(?:/(\w+))?", path)):
            return error(404, "HTTP 404 Not Found")
        subject, version = unquote(match[2]), match[4]
        ids = self.subjects.get(subject, [])
        entry = {key: value for key, value in (body or {}).items() if value and value != "AVRO"}
        if method == "POST" and match[3] and not version:
            if ids and not self.compatible:
                return error(409, "Schema being registered is incompatible with an earlier schema")
            return 200, {"id": self.register(subject, entry)}
        if not ids:
            return error(40401, f"Subject '{subject}' not found.")
        if match[1]:
            return 200, {"is_compatible": self.compatible}
        versions = [
            {"subject": subject, "version": number, "id": id, **self.schemas[id - 1]}
            for number, id in enumerate(ids, 1)
            if (self.schemas[id - 1] == entry if method == "POST" else version in ("latest", str(number)))
        ]
        return (200, versions[-1]) if versions else error(40403 if method == "POST" else 40402, "Not found")


@pytest.fixture
def registry():
    with SchemaRegistry() as server:
        yield server
