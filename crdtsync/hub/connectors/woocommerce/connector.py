"""The WooCommerce connector: defaults, checks and webhooks.  Reading and writing are in `reader` and `writer`."""

from __future__ import annotations

import base64
import hmac
import html
import logging
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from crdtsync.hub import jsontext
from crdtsync.hub.connector import Connector, Event, Page, Problem, Receipt, Request, Result, Write
from crdtsync.hub.connectors.woocommerce import reader, settings
from crdtsync.hub.connectors.woocommerce.api import PAGE, Api, Refused
from crdtsync.hub.connectors.woocommerce.events import Item, deletion, is_record, translate
from crdtsync.hub.connectors.woocommerce.writer import Writer
from crdtsync.hub.spec import Flow, System

log = logging.getLogger("crdtsync.hub.woocommerce")

PRODUCT_MAP = {
    "title": "name",
    "description": "description",
    "price": "regular_price",
    "sale_price": "sale_price",
    "stock": "stock_quantity",
    "weight": "weight",
}
MOVEMENTS = {"document": "id", "lines": "stock_lines", "id": "id", "amount": "units", "sign": -1, "at": "stock_time"}
PING = re.compile(rb"webhook_id=\d+")
ENTITY = re.compile(r"&(?:amp|lt|gt|quot|#0*39);")  # those that WooCommerce decodes in a secret before it signs


class WooCommerce(Connector):
    Settings = settings.Settings
    Options = settings.Options
    coarse_versions = True

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self.api = Api(self.settings, folder)
        self.resources = sorted({flow.resource for flow in flows if flow.inbound})
        self.warned: set[int] = set()

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        resource = flow.get("resource", "orders" if "movements" in flow else "products")
        if resource == "orders" and "movements" in flow:  # deleting an order does not return its stock
            return {"resource": resource, "key": "sku", "movements": MOVEMENTS, "deletes": False}
        if resource == "products":
            return {"resource": resource, "key": "sku", "map": PRODUCT_MAP, "counts": False, "batch_size": PAGE}
        if resource == "customers":
            return {"map": {name: name for name in ("email", "first_name", "last_name")}}
        return {}

    def can(self, method: str) -> bool:
        return super().can(method) and bool(self.settings.webhook_secret if method == "receive" else self.settings.key)

    @classmethod
    def renames_in_place(cls, flow: Flow) -> bool:
        return True

    def validate(self) -> list[Problem]:
        problems = []
        for flow in self.flows:
            if flow.resource not in reader.QUERIES:
                problems.append(Problem("`resource` must be products, orders or customers.", flow, "resource"))
            elif flow.outbound and flow.resource != "products":
                problems.append(Problem('Only products can be written. Use direction = "in".', flow, "direction"))
            elif flow.outbound and flow.key_paths != ["sku"]:
                problems.append(Problem('Products are written by SKU. Use key = "sku".', flow, "key"))
            elif flow.outbound and any(p == "price" and f not in flow.read_only for f, p in flow.map.items()):
                problems.append(Problem("WooCommerce computes `price`. Write to regular_price.", flow, "map"))
        return problems

    def check(self) -> list[Problem]:
        if not self.settings.key:
            message = "WooCommerce never repeats a failed webhook. Set url, key and key_secret to poll for lost ones."
            return [Problem(message, warning=True)]
        problems = []
        for flow in self.flows:
            try:
                self.api.now(flow.resource)
                if flow.outbound:
                    self.api.call("POST", "products/batch", body={})  # an empty batch tests the permission
            except Refused as error:
                problems.append(Problem(str(error), flow, "resource"))
        if not problems and self.settings.webhook_secret:
            problems += [Problem(message, key="webhook_secret", warning=True) for message in self._webhook_faults()]
        return problems

    def receive(self, request: Request) -> Receipt:
        signature = request.headers.get("x-wc-webhook-signature", "")
        if request.method != "POST":
            return Receipt(status=405, body=b"Use POST.")
        if not signature and PING.fullmatch(request.body):
            return Receipt()
        secret = ENTITY.sub(lambda match: html.unescape(match[0]), self.settings.webhook_secret)
        expected = base64.b64encode(hmac.digest(secret.encode(), request.body, "sha256"))
        if not secret or not hmac.compare_digest(signature.encode(errors="replace"), expected):
            return Receipt(status=401, body=b"The signature does not match webhook_secret.")
        topic = request.headers.get("x-wc-webhook-topic", "")
        kind, _, action = topic.partition(".")
        receipt = self._receipt(f"{kind}s", action, request.body) if f"{kind}s" in self.resources else Receipt()
        for event in receipt.events:  # no `id`: the deliveries of one webhook and second share theirs
            event.type = topic
        return receipt

    def _receipt(self, resource: str, action: str, body: bytes) -> Receipt:
        """Always 200: the shop would not send the event again, and would count a failure against the webhook."""
        polls = self.can("poll")
        try:
            item = jsontext.loads(body)
        except ValueError:
            item = None
        if not isinstance(item, dict) or type(item.get("id")) is not int:
            data = item if isinstance(item, dict) else {"body": body.decode(errors="replace")}
            found = f"the API's error {data['code']}" if "code" in data else "no JSON object with an id"
            return Receipt([Event(resource, data, error=f"The webhook's body is {found}.")], poll=polls)
        if action == "deleted":
            return Receipt([deletion(resource, item["id"])])
        if polls and item.get("type") in ("variable", "variation"):
            return Receipt(poll=True)  # only the product shows whether a variation's SKU is its own
        events = [translate(resource, item)] if is_record(resource, item) else []
        if action == "restored":  # it must not look older than the deletion, which is dated by its arrival
            for event in events:
                event.version = max(event.version or 0, int(time.time()))
        return Receipt(events)

    def poll(self, position: Any) -> Iterator[Page]:
        if self.resources:
            self._reactivate()
            yield from reader.poll(self.api, self.resources, position)

    def lists_records(self, flow: Flow) -> bool:
        return self.can("scan") and not flow.movements  # for those, `scan` reaches back only as far as `history`

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        return reader.scan(self.api, flow, position)

    def fetch(self, flow: Flow, refs: Sequence[Any]) -> list[Event]:
        return reader.fetch(self.api, flow.resource, refs)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        two_way = any(other.inbound and (other.entity, other.link) == (flow.entity, flow.link) for other in self.flows)
        writer = Writer(self.api, flow, two_way=two_way)
        return writer.rename(writes) if writes and writes[0].previous is not None else writer.write(writes)

    def close(self) -> None:
        self.api.http.close()

    def _webhooks(self) -> list[Item]:
        """The shop's webhooks that lead to this system."""
        path = f"/hooks/{self.system.name}"
        hooks = self.api.all("webhooks", {})
        return [hook for hook in hooks if urlsplit(hook["delivery_url"]).path.rstrip("/").endswith(path)]

    def _webhook_faults(self) -> Iterator[str]:
        try:
            hooks = self._webhooks()
        except Refused as error:
            yield f"The shop's webhooks cannot be checked. {error}"
            return
        place = "under WooCommerce > Settings > Advanced > Webhooks"
        for hook in hooks:
            if hook["status"] != "active":
                yield f"The webhook for {hook['topic']} is {hook['status']}. Activate it {place}."
        needed = {f"{name[:-1]}.{action}" for name in self.resources for action in ("created", "updated", "deleted")}
        if missing := sorted(needed - {hook["topic"] for hook in hooks}):
            yield f"No webhook sends {', '.join(missing)} to /hooks/{self.system.name}. Add them {place}."

    def _reactivate(self) -> None:
        """The shop disables a webhook after seven failures in a row, which a restart of the hub can cause."""
        try:
            hooks = self._webhooks() if self.settings.webhook_secret else []
        except Refused:
            return  # `check` reports it; polling works without
        disabled = [hook for hook in hooks if hook["status"] == "disabled"]
        self.warned &= {hook["id"] for hook in disabled}
        for hook in disabled:
            if hook["id"] not in self.warned:
                outcome = self._activate(hook)
                log.warning("%s: the shop disabled the webhook for %s. %s", self.system.name, hook["topic"], outcome)

    def _activate(self, hook: Item) -> str:
        reason = ""
        if self.settings.reactivate_webhooks and not all(flow.dry_run for flow in self.flows):
            try:
                self.api.call("PUT", f"webhooks/{hook['id']:d}", body={"status": "active"})
            except Refused as error:
                reason = f" {error}"
            else:
                return "It is active again."
        self.warned.add(hook["id"])
        return f"Activate it in the shop; until then changes arrive by polling.{reason}"
