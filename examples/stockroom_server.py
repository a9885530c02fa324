"""The system that docs/guide/connectors.md writes a connector for: a small JSON API with its items in memory.

Run `python examples/stockroom_server.py [PORT]`.  Its token is "demo".
"""

from __future__ import annotations

import json
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

Item = dict[str, Any]
PAGE_SIZE = 10


class StockroomServer(ThreadingHTTPServer):
    """Serves on loopback within a `with` block.  While `down` is set, it answers 503."""

    def __init__(self, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.down = False
        self.lock = threading.RLock()
        self._items: dict[str, Item] = {}  # with the deleted ones
        self._revision = 0

    def __enter__(self) -> StockroomServer:
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def items(self) -> list[Item]:
        with self.lock:
            return [item for _, item in sorted(self._items.items()) if not item["deleted"]]

    def save(self, sku: str, **fields: Any) -> Item:
        """Create an item, or change some of its fields."""
        with self.lock:
            return self._store(sku, {"name": None, "stock": None, **self._items.get(sku, {}), **fields}, deleted=False)

    def delete(self, sku: str) -> Item:
        return self._store(sku, {}, deleted=True)

    def _store(self, sku: str, fields: Item, *, deleted: bool) -> Item:
        with self.lock:
            self._revision += 1
            stamp = {"sku": sku, "deleted": deleted, "revision": self._revision, "updated": time.time()}
            self._items[sku] = fields | stamp
            return self._items[sku]

    def answer(self, method: str, target: str, body: Any) -> tuple[int, Any]:
        """The status and the body of the response to a request."""
        url = urlsplit(target)
        query = dict(parse_qsl(url.query))
        if (method, url.path) == ("GET", "/status"):
            return 200, {"revision": self._revision}
        if (method, url.path) == ("GET", "/items"):
            return 200, [item for item in self.items() if item["sku"] > query.get("after", "")][:PAGE_SIZE]
        if (method, url.path) == ("GET", "/changes"):
            changed = [item for item in self._items.values() if item["revision"] > int(query.get("since", 0))]
            return 200, sorted(changed, key=lambda item: item["revision"])[:PAGE_SIZE]
        if method != "GET" and url.path.startswith("/items/"):
            return self._change(method, unquote(url.path.removeprefix("/items/")), body)
        return 404, {"error": "There is no such path."}

    def _change(self, method: str, sku: str, body: Any) -> tuple[int, Any]:
        if method == "DELETE":
            return 200, self.delete(sku)
        fields, item = body["set"] if method == "PATCH" else body, self._items.get(sku)
        if (fields.get("stock") or 0) < 0:
            return 422, {"error": "The stock must not be negative."}
        if method == "PATCH":
            if item and body.get("if_revision") not in (None, item["revision"]):
                return 409, item
            if not item or item["deleted"]:
                return 404, {"error": "There is no such item."}
        elif fields.pop("sku", None) != sku:
            return 422, {"error": "A new item needs its `sku`."}
        return 200, self.save(sku, **fields)


class Handler(BaseHTTPRequestHandler):
    server: StockroomServer

    def do_GET(self) -> None:
        request = self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.server.down:
            status, value = 503, {"error": "Closed for maintenance."}
        elif self.headers.get("authorization") != "Bearer demo":
            status, value = 401, {"error": "The token is wrong."}
        else:
            with self.server.lock:
                status, value = self.server.answer(self.command, self.path, json.loads(request or "null"))
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_PATCH = do_DELETE = do_GET

    def log_message(self, *_: Any) -> None:
        """The hub's polls would fill the terminal."""


if __name__ == "__main__":
    server = StockroomServer(int(sys.argv[1]) if len(sys.argv) > 1 else 8100)
    server.save("A-1", name="Kettle", stock=5, price="24.50")
    print(f"The stockroom is at {server.url}", flush=True)
    server.serve_forever()
