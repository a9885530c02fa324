"""The hub's own WooCommerce connector, whose requests go to a simulated shop in place of the network."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from crdtsync.devtools.hub_sim.systems.connector import MemoryConnector
from crdtsync.devtools.hub_sim.systems.network import Call
from crdtsync.devtools.hub_sim.systems.shop import Shop
from crdtsync.hub.connector import Result, Unavailable, Write
from crdtsync.hub.connectors.httpclient import HttpClient, Response
from crdtsync.hub.connectors.woocommerce import WooCommerce
from crdtsync.hub.connectors.woocommerce.api import Api
from crdtsync.hub.spec import Flow, System
from crdtsync.testing.webhooks import Request

COMPARED = ("products", "customers")  # the resources whose writes read a record, compare it and write it


class ShopConnector(MemoryConnector[Shop], WooCommerce):
    Settings = WooCommerce.Settings  # type: ignore[assignment]

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        WooCommerce.__init__(self, system, flows, folder)
        MemoryConnector.__init__(self, system, flows, folder)
        self.is_comparing = False

    @cached_property
    def api(self) -> Api:
        api = Api(self.settings, self.folder, self.clock)
        api.http = _Requests(self)
        return api

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        shop, self.is_comparing = self.server, flow.resource in COMPARED
        shop.open_comparisons += self.is_comparing
        shop.open_shipments += flow.resource == "shipments"
        try:
            return super().write(flow, writes)
        finally:
            shop.open_comparisons -= self.is_comparing
            shop.open_shipments -= flow.resource == "shipments"
            self.is_comparing = False


class _Requests(HttpClient):
    """One call of the connector takes several requests.  The network's hook runs before each that changes the shop."""

    def __init__(self, connector: ShopConnector) -> None:
        self._connector = connector

    def request(
        self,
        method: str,
        url: str,
        *,
        headers: Mapping[str, str] | None = None,
        body: bytes | None = None,
        batch: bool = True,
    ) -> Response:
        connector, shop = self._connector, self._connector.server
        if method != "GET" and not (connector.is_comparing and shop.compares_and_sets):
            connector.network.before_call(Call(connector, shop, "request", True, False))
        if not shop.is_up:
            raise Unavailable(f"The server {connector.address} is down.")
        parts = urlsplit(url)
        query = dict(parse_qsl(parts.query, keep_blank_values=True))
        response = shop.answer(Request(method, parts.path, query, _in_lower_case(headers or {}), body or b""))
        return Response(response.status, _in_lower_case(response.headers), response.body)

    def close(self) -> None:
        """It has no connections."""


def _in_lower_case(headers: Mapping[str, str]) -> dict[str, str]:
    return {name.lower(): value for name, value in headers.items()}
