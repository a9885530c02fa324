"""A checkout saga that the hub runs: reserve, pay and ship, with compensation when a step is refused.

    python examples/saga.py

One small server stands in for the three services. The orders are records that this program writes, and could as well
come from a database. docs/guide/hub-sagas.md describes the calls.
"""

import json
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, ClassVar

import crdtsync
import crdtsync.hub

HUB_FILE = """
[entities.order]

[systems]
stock = { type = "http", url = "${SERVICES}/stock" }
payments = { type = "http", url = "${SERVICES}/payments" }
shipping = { type = "http", url = "${SERVICES}/shipping" }

[sagas.checkout]
entity = "order"
where = "status == 'placed'"
steps = [
    { name = "reserve", system = "stock", call = "POST reservations", compensation = "POST releases" },
    { name = "pay", system = "payments", call = "POST charges", compensation = "POST refunds" },
    { name = "ship", system = "shipping", call = "POST shipments" },
]
"""
ORDERS = {
    "1": {"status": "placed", "sku": "widget", "cents": 5_000},
    "2": {"status": "placed", "sku": "widget", "cents": 20_000},
    "3": {"status": "placed", "sku": "anvil", "cents": 9_000},
}


class Services(BaseHTTPRequestHandler):
    """They decline large payments, and cannot ship anvils. Real ones would keep this state in their databases."""

    answers: ClassVar[dict[str, int]] = {}  # by idempotency key
    in_effect: ClassVar[dict[str, tuple[str, str]]] = {}  # by idempotency key, the order and the step

    def do_POST(self) -> None:
        key = self.headers["Idempotency-Key"]
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if key not in self.answers:
            self.answers[key] = self.carry_out(key, call)
        self.send_response(self.answers[key])
        self.end_headers()

    def carry_out(self, key: str, call: dict[str, Any]) -> int:
        if step := call.get("compensates"):
            self.in_effect.pop(step, None)
            self.answers[step] = 422  # in case it has yet to arrive
            return 200
        order = call["record"]
        if (call["step"] == "pay" and order["cents"] > 10_000) or (call["step"], order["sku"]) == ("ship", "anvil"):
            return 422
        self.in_effect[key] = call["key"], call["step"]
        return 200

    def log_message(self, *_: object) -> None:
        pass


def main() -> None:
    with HTTPServer(("127.0.0.1", 0), Services) as server, tempfile.TemporaryDirectory() as directory:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        config = crdtsync.hub.parse(HUB_FILE, environment={"SERVICES": f"http://127.0.0.1:{server.server_port}"})
        with crdtsync.open(directory) as node, crdtsync.hub.run(node, config):
            for key, order in ORDERS.items():
                node.map(f"order:{key}").update(order)
                while (saga := node.map(f"checkout:{key}").value).get("state") in (None, "running", "compensating"):
                    time.sleep(0.02)
                steps = [step for of, step in Services.in_effect.values() if of == key]
                print(f"order {key} is {saga['state']}; in effect: {', '.join(steps) or 'nothing'}")
        server.shutdown()


if __name__ == "__main__":
    main()
