"""The WooCommerce connector: defaults, checks and webhooks.  It hands reading and writing on."""

from __future__ import annotations

import base64
import hmac
import html
import logging
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from crdtsync.hub.capabilities import (
    CanFetch,
    CanIdentify,
    CanLookUp,
    CanPoll,
    CanReceive,
    CanRemove,
    CanScan,
    CanWrite,
)
from crdtsync.hub.connector import Connector, Event, Page, Problem, Receipt, Request, Result, Write
from crdtsync.hub.connectors import shop_catalogue
from crdtsync.hub.connectors.directions import is_two_way
from crdtsync.hub.connectors.httpclient import without_secrets
from crdtsync.hub.connectors.kept_values import KeptValues
from crdtsync.hub.connectors.other_shops import SharesProducts
from crdtsync.hub.connectors.shop_catalogue import PARENTS
from crdtsync.hub.connectors.webhook_objects import DISABLED_AT, leads_to, webhook_objects
from crdtsync.hub.connectors.woocommerce import emails, settings, whole_rows
from crdtsync.hub.connectors.woocommerce.api import PAGE, Api, Refused, is_gone
from crdtsync.hub.connectors.woocommerce.bodies import error_status
from crdtsync.hub.connectors.woocommerce.cancellations import CancellationWriter
from crdtsync.hub.connectors.woocommerce.catalogue.families import held_back
from crdtsync.hub.connectors.woocommerce.catalogue.own_forms import OwnForms
from crdtsync.hub.connectors.woocommerce.catalogue.writer import CatalogueWriter, writes_catalogue
from crdtsync.hub.connectors.woocommerce.creations import UnansweredCreations
from crdtsync.hub.connectors.woocommerce.customers import CustomerWriter
from crdtsync.hub.connectors.woocommerce.events import DESCRIPTIONS, Item, deletion, is_record, translate
from crdtsync.hub.connectors.woocommerce.order_writes import NoteWriter
from crdtsync.hub.connectors.woocommerce.reader import QUERIES, Reader, list_of
from crdtsync.hub.connectors.woocommerce.shipments import ShipmentWriter, is_unfinished
from crdtsync.hub.connectors.woocommerce.writer import Writer
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.hub_objects import HubObject, Use
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.kit.whole_rows import CascadedRows, WholeRow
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
MOVEMENTS = {
    "document": "id",
    "lines": "stock_lines",
    "id": "id",
    "amount": "units",
    "sign": -1,
    "at": "stock_time",
    "record": "holders",
    "returns": "returns",
    "trashed": "status == 'trash'",
}
ACTIONS = ("shipments", "cancellations", "order_notes")  # the resources that add to an order
ONE_BY_ONE = 20  # the size of a batch whose writes take requests of their own
PING = re.compile(rb"webhook_id=\d+")
ENTITY = re.compile(r"&(?:amp|lt|gt|quot|#0*39);")  # those that WooCommerce decodes in a secret before it signs


class WooCommerce(
    Connector, SharesProducts, CanPoll, CanReceive, CanScan, CanFetch, CanWrite, CanIdentify, CanLookUp, CanRemove
):
    Settings = settings.Settings
    Options = settings.Options
    coarse_versions = True
    is_shop = True
    overwrites_levels = True

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self.resources = sorted({list_of(flow.resource) for flow in flows if flow.inbound})
        shipping = [flow for flow in flows if flow.resource == "shipments" and not flow.dry_run]
        # An order does not show which flow has shipped it, so the most cautious one completes it.
        self._completing = min(shipping, key=lambda flow: (flow.options.complete, flow.options.capture), default=None)
        self.warned: set[int] = set()
        self._has_seen_webhooks = False

    @staticmethod
    def alias_of_variations(parent_ref: Any) -> str:
        return f"products:{parent_ref[1]}"

    @cached_property
    def api(self) -> Api:
        return Api(self.settings, self.folder, self.clock, self.stored_notes)

    @cached_property
    def reader(self) -> Reader:
        """Made on first use, when the hub has set `stored_notes`."""
        return Reader(self.api, self.flows, self.stored_notes, lacks_terms=self.other_shops.lacks_terms)

    @cached_property
    def _rehearsal(self) -> emails.Rehearsal:
        return emails.Rehearsal(self.api)

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        resource = flow.get("resource", "orders" if "movements" in flow else "products")
        if resource == "orders" and "movements" in flow:  # deleting an order does not return its stock
            return {"resource": resource, "key": "sku", "movements": MOVEMENTS, "deletes": False}
        if resource == "products":
            paths = PRODUCT_MAP | shop_catalogue.DEFAULT_MAP if flow.get("catalogue") else PRODUCT_MAP
            return {"resource": resource, "key": "sku", "map": paths, "counts": False, "batch_size": PAGE}
        if resource == PARENTS:
            return {"key": "sku", "map": shop_catalogue.PARENT_MAP, "batch_size": PAGE}
        if resource == "customers":
            names = {name: name for name in ("email", "first_name", "last_name")}
            if flow.get("direction") == "in":
                return {"map": names}
            return {"map": names | {"phone": "phone"}, "deletes": False, "batch_size": ONE_BY_ONE}
        return {"deletes": False, "batch_size": ONE_BY_ONE} if resource in ACTIONS else {}

    def can(self, method: str) -> bool:
        return super().can(method) and bool(self.settings.webhook_secret if method == "receive" else self.settings.key)

    @classmethod
    def renames_in_place(cls, flow: Flow) -> bool:
        return list_of(flow.resource) == "products"

    def lag(self) -> float:
        return float(self.settings.overlap)

    def validate(self) -> list[Problem]:
        problems = [problem for flow in self.flows if (problem := _mistake(flow) or shop_catalogue.problem_of(flow))]
        if not self.settings.key and any(map(shop_catalogue.is_catalogue, self.flows)):
            problems.append(Problem("The catalogue needs the REST API. Set url, key and key_secret."))
        return problems

    def check(self) -> list[Problem]:
        if not self.settings.key:
            message = "WooCommerce never repeats a failed webhook. Set url, key and key_secret to poll for lost ones."
            return [Problem(message, warning=True)]
        problems = []
        for flow in self.flows:
            try:
                self.api.now(_list_of(flow))
                if flow.outbound:
                    self.api.call("POST", "products/batch", body={})  # an empty batch tests the permission
            except Refused as error:
                problems.append(Problem(str(error), flow, "resource"))
        if problems:
            return problems
        problems = [problem for flow in self.flows for problem in emails.warnings(self.api, flow)]
        if self.settings.webhook_secret:
            problems += [Problem(message, key="webhook_secret", warning=True) for message in self._webhook_faults()]
        if any(flow.outbound and shop_catalogue.is_catalogue(flow) for flow in self.flows):
            problems += [Problem(message, warning=True) for message in held_back(self.api)]
        return problems

    def identity(self) -> Identity:
        """A shop never counts as empty: buyers would see what the hub has written to the wrong one."""
        site = self.api.site(_list_of(self.flows[0]) if self.flows else "products")
        return Identity({"site": site} if site else {}, without_secrets(self.settings.url).rstrip("/"))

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
        if (status := error_status(item)) and (
            is_gone(code := str(item["code"])) or (status == 404 and "invalid" in code)
        ):
            log.info("%s: a webhook is about one of the %s that has been deleted since.", self.system.name, resource)
            return Receipt(poll=polls)
        if not isinstance(item, dict) or type(item.get("id")) is not int:
            data = item if isinstance(item, dict) else {"body": body.decode(errors="replace")}
            found = f"the API's error {data['code']}" if "code" in data else "no JSON object with an id"
            return Receipt([Event(resource, data, error=f"The webhook's body is {found}.")], poll=polls)
        if action == "deleted":
            return Receipt([deletion(resource, item["id"], self.clock.time())])
        if polls and item.get("type") in ("variable", "variation"):
            return Receipt(poll=True)  # only the product shows whether a variation's SKU is its own
        if not is_record(resource, item):
            return Receipt()
        if polls and resource == "products":  # they are rendered here, and a read has them as they were written
            item = {name: value for name, value in item.items() if name not in DESCRIPTIONS}
        if resource == "products":
            event = self.reader.product(item)
        else:
            event = self.reader.orders.event(item) if resource == "orders" else translate(resource, item)
        if action == "restored" and not polls:  # it must not look older than the deletion, dated by its arrival
            event.version = max(event.version or 0, int(self.clock.time()))
        is_refunded = resource == "orders" and not event.error and bool(item.get("refunds"))
        return Receipt([event], poll=polls and is_refunded and is_unfinished(item))  # a poll completes orders

    def complete_webhooks(self, events: list[Event]) -> list[Event]:
        return self.reader.complete(events)

    def poll(self, position: Any) -> Iterator[Page]:
        if self.resources:
            self._reactivate()
            for page in self.reader.poll(self.resources, position):
                self._complete_orders(page.events)
                yield page

    def _complete_orders(self, events: list[Event]) -> None:
        """It comes before the poll's position is stored, so a crash only repeats it."""
        if self._completing is None:
            return
        writer = ShipmentWriter(self.api, self._completing, self.stored_notes, self._warn)
        for event in events:
            if event.resource == "orders" and not (event.deleted or event.error):
                try:
                    writer.finish_if_due(event.data)
                except Refused as error:  # one order must not keep the poll from the others
                    if error.status == 429 or error.status > 500:
                        raise
                    self._warn(f"Order {event.data['id']} may have shipped whole. If so, complete it there. {error}")

    def lists_records(self, flow: Flow) -> bool:
        """With `movements`, a scan reaches back only as far as `history`."""
        return self.can("scan") and list_of(flow.resource) in QUERIES and not flow.movements

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        for page in self.reader.scan(flow, position):
            if writes_catalogue(flow) and not flow.inbound:
                OwnForms(flow, self.stored_notes).show_written(page.events)
            if list_of(flow.resource) == "products":
                self._kept(flow).hide(page.events)
            yield page

    def fetch(self, flow: Flow, refs: Sequence[Any]) -> list[Event]:
        return self.reader.fetch(flow.resource, refs)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        if flow.resource in (*ACTIONS, "customers"):
            return self._write_one_by_one(self.api, flow, writes, self._warn)
        results = UnansweredCreations(self.api, flow).results(self.reader, writes)
        others = [write for write in writes if write.key not in results]
        written = iter(self._write_products(flow, others) if others else ())
        return [results.get(write.key) or next(written) for write in writes]

    def _write_products(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        writer = self._catalogue_writer(flow) if writes_catalogue(flow) else self._product_writer(flow)
        if not shop_catalogue.is_catalogue(flow):
            writes = [self._as_draft_for_review(flow, write) for write in writes]
        with shop_catalogue.lock_of(self.system.name) if shop_catalogue.is_catalogue(flow) else nullcontext():
            return writer.rename(writes) if writes and writes[0].previous is not None else writer.write(writes)

    def _as_draft_for_review(self, flow: Flow, write: Write) -> Write:
        """Only a creation is made from `data`.  A flow that maps the shop's own `status` decides for itself."""
        if write.ref or write.deleted or not self.other_shops.needs_review(flow, write.key):
            return write
        return replace(write, data={"status": "draft"} | write.data)

    def _write_one_by_one(
        self, api: Api, flow: Flow, writes: Sequence[Write], warn: Callable[[str], None]
    ) -> list[Result]:
        if flow.resource == "customers":
            return CustomerWriter(api, flow, two_way=is_two_way(flow, self.flows)).write(writes)
        if flow.resource == "shipments":
            return ShipmentWriter(api, flow, self.stored_notes, warn).write(writes)
        return (NoteWriter if flow.resource == "order_notes" else CancellationWriter)(api, flow).write(writes)

    def _warn(self, message: str) -> None:
        log.warning("%s: %s", self.system.name, message)

    def emails(self, flow: Flow, writes: Sequence[Write]) -> list[str]:
        if flow.resource == "customers" and not flow.creates:  # then only a new address causes one
            writes = [write for write in writes if "email" in write.changed and (write.ref or "id" in write.key_data)]
        self._rehearsal.emails = []
        if flow.resource in (*ACTIONS, "customers"):
            self._write_one_by_one(self._rehearsal, flow, writes, lambda _: None)
        return self._rehearsal.emails

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        if flow.resource == "customers":
            return whole_rows.look_up_customers(self._customer_writer(flow), flow, writes)
        if list_of(flow.resource) == "products":
            show = partial(self.reader.view().of, flow.resource)
            return whole_rows.look_up_products(self.api, self._product_writer(flow), self._kept(flow), writes, show)
        raise NotImplementedError(f"{flow.name} only adds to orders.")

    def cascaded_rows(self, flow: Flow, writes: Sequence[Write]) -> Iterator[CascadedRows]:
        if list_of(flow.resource) == "products":
            yield from whole_rows.cascaded_variations(self.api, self._product_writer(flow), writes)

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        return whole_rows.put_back(self.api, flow, contents)

    def _customer_writer(self, flow: Flow) -> CustomerWriter:
        return CustomerWriter(self.api, flow, two_way=is_two_way(flow, self.flows))

    def _product_writer(self, flow: Flow) -> Writer:
        return Writer(self.api, self.reader, self._kept(flow), self.has_record)

    def _catalogue_writer(self, flow: Flow) -> CatalogueWriter:
        def has_record(sku: str) -> bool:
            return any(self.has_record(each, sku) for each in self.flows if each.resource == "products")

        view, new_writer = self.reader.view(), partial(self._product_writer, flow)
        return CatalogueWriter(
            self.api, view, self._kept(flow), self.stored_notes, new_writer, has_record, self.other_shops
        )

    def _kept(self, flow: Flow) -> KeptValues:
        return KeptValues(flow, self.flows, self.stored_notes)

    def close(self) -> None:
        self.api.http.close()

    def _webhooks(self) -> list[Item]:
        """The shop's webhooks that lead to this system."""
        return [hook for hook in self.api.all("webhooks", {}) if leads_to(hook["delivery_url"], self.system.name)]

    def _as_objects(self, hooks: list[Item]) -> list[HubObject]:
        return webhook_objects(self.system.name, ((hook["id"], hook["topic"], hook["delivery_url"]) for hook in hooks))

    def hub_objects(self, use: Use) -> list[HubObject]:
        return self._as_objects(self._webhooks()) if use.read and self.settings.webhook_secret else []

    def remove_hub_object(self, found: HubObject) -> None:
        self.api.call("DELETE", f"webhooks/{found.former:d}", {"force": "true"})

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
        self.stored_inventory.note(*self._as_objects(hooks))
        disabled = [hook for hook in hooks if hook["status"] == "disabled"]
        self.warned &= {hook["id"] for hook in disabled}
        for hook in disabled:
            if hook["id"] not in self.warned:
                outcome = self._activate(hook)
                if self._has_seen_webhooks or hook["id"] in self.warned:  # or else the hub's own absence explains it
                    self.stored_notes.put(DISABLED_AT, self.clock.time())
                log.warning("%s: the shop disabled the webhook for %s. %s", self.system.name, hook["topic"], outcome)
        self._has_seen_webhooks = True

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


def _list_of(flow: Flow) -> str:
    """The list in the API that a flow has to be allowed to read."""
    return "orders" if flow.resource in ACTIONS else list_of(flow.resource)


def _mistake(flow: Flow) -> Problem | None:
    if flow.resource in ACTIONS:
        message = f'`{flow.resource}` can only be written. Use direction = "out".'
        return Problem(message, flow, "direction") if flow.inbound else None
    if list_of(flow.resource) not in QUERIES:
        message = (
            "`resource` must be products, parent_products, orders, customers, shipments, cancellations or order_notes."
        )
        return Problem(message, flow, "resource")
    if not flow.outbound:
        return None
    if flow.resource == "orders":
        message = 'Orders are only read. Use direction = "in", and write shipments, cancellations or order_notes.'
        return Problem(message, flow, "direction")
    if flow.resource == "customers":
        message = 'Customers are written by id or by email address. Use key = "id" or key = "email".'
        return None if flow.key_paths in (["id"], ["email"]) else Problem(message, flow, "key")
    if flow.key_paths != ["sku"]:
        return Problem('Products are written by SKU. Use key = "sku".', flow, "key")
    if any(path == "price" and name not in flow.read_only for name, path in flow.map.items()):
        return Problem("WooCommerce computes `price`. Write to regular_price.", flow, "map")
    return None
