"""The keys of a Shopify system in a hub file."""

from __future__ import annotations

import re
from typing import Annotated, Literal

from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Table

API_VERSION = "2026-10"
API_VERSION_MIN = "2026-01"  # the first with changeFromQuantity and @idempotent


class Settings(Table, kw_only=True):
    shop: Annotated[str, about("The shop's `myshopify.com` name. Webhooks from other shops are refused with 403.")] = ""
    url: Annotated[
        str,
        about(
            "The API's address. Set it to use a proxy, or a local imitation of Shopify.", default="`https://` + `shop`"
        ),
    ] = ""
    access_token: Annotated[
        str,
        about(
            "A permanent access token, which you can use instead of `client_id`. Since January 2026, Shopify's "
            "admin no longer issues such tokens."
        ),
    ] = ""
    client_id: Annotated[
        str,
        about(
            "The client id of an app that belongs to your own organisation. The hub uses it to get a token that "
            "lasts 24 hours, and renews the token automatically."
        ),
    ] = ""
    client_secret: Annotated[str, about("The secret of that app.")] = ""
    webhook_secret: Annotated[
        str | list[str],
        about(
            "The secret with which Shopify signs webhooks. To rotate the secret, list both the old and the new "
            "one. Webhooks that you create on the Notifications page of Shopify's admin use a separate secret, "
            "which that page shows.",
            default="`client_secret`",
        ),
    ] = ""
    location: Annotated[
        int | str,
        about(
            "The id of the location whose stock the hub reads and writes. Without it, `stock` is the sum over all "
            "locations, and the hub can write it only if the shop has a single location."
        ),
    ] = ""
    api_version: Annotated[
        str,
        about(
            "The version of the Admin API, which must be 2026-01 or later. The hub warns when Shopify answers "
            "with another version."
        ),
    ] = API_VERSION
    overlap: Annotated[
        Seconds,
        about(
            "How long Shopify may take to show a change in its API. Each poll reaches back by this time. The hub "
            "also waits this long before it corrects a stock level that it cannot explain, and before it repeats "
            "a request for a shipment that Shopify may still be processing."
        ),
    ] = Seconds(60)
    without_sku: Annotated[
        Literal["quarantine", "skip"],
        about(
            'What to do with a variant that has no SKU. `"quarantine"` sets it aside as a dead letter, and '
            '`"skip"` ignores it.'
        ),
    ] = "quarantine"
    timeout: Annotated[Seconds, about("The time limit for each request.")] = Seconds(30)
    ca_file: Annotated[str, about("A file with the certificates of a private certificate authority.")] = ""
    insecure: Annotated[bool, about("Allows plain HTTP to an address other than loopback.")] = False

    def __post_init__(self) -> None:
        if self.shop:
            self.shop = self.shop.lower().removesuffix(".myshopify.com") + ".myshopify.com"
            if not re.fullmatch(r"[a-z0-9][a-z0-9-]*\.myshopify\.com", self.shop):
                raise ValueError('`shop` must be a name such as "example" or "example.myshopify.com"')
        if self.url:
            check_url("url", self.url, insecure=self.insecure)
        self.url = self.url.rstrip("/") or (f"https://{self.shop}" if self.shop else "")
        if bool(self.client_id) != bool(self.client_secret) or (self.client_id and self.access_token):
            raise ValueError("Set either `access_token`, or `client_id` and `client_secret` together")
        if not re.fullmatch(r"[!-~]*", self.access_token):
            raise ValueError("`access_token` must not contain spaces or line breaks")
        if self.has_api and not self.url:
            raise ValueError('Add `shop`, such as "example.myshopify.com"')
        if not (self.has_api or self.signing_secrets):
            raise ValueError(
                "Set `client_id` and `client_secret`, or `access_token`, or at least `webhook_secret` for webhooks"
            )
        self.location = str(self.location).removeprefix("gid://shopify/Location/")
        if not re.fullmatch(r"[0-9]*", self.location):
            raise ValueError("`location` must be the number in the address of the location's page in Shopify's admin")
        if not re.fullmatch(r"\d{4}-\d\d", self.api_version) or self.api_version < API_VERSION_MIN:
            raise ValueError(f'`api_version` must be {API_VERSION_MIN} or later, such as "{API_VERSION}"')
        if not self.timeout:
            raise ValueError("`timeout` must be more than 0")

    @property
    def has_api(self) -> bool:
        return bool(self.access_token or self.client_id)

    @property
    def signing_secrets(self) -> list[str]:
        given = [self.webhook_secret] if isinstance(self.webhook_secret, str) else self.webhook_secret
        return list(filter(None, given)) or list(filter(None, [self.client_secret]))


class Options(Table, kw_only=True):
    later_keys = ("notify_customer", "restock", "refund", "catalogue", "variation_status")
    former_defaults = {"notify_customer": False}

    bulk: Annotated[
        bool | None,
        about(
            "Whether the hub uses one of Shopify's bulk operations to read all products. If the operation fails, "
            "the hub reads them page by page.",
            default="true for 10,000 variants or more",
        ),
    ] = None
    catalogue: Annotated[
        bool, about("Map the entity's fields to the [catalogue](../../guide/hub-catalogue.md) by their names.")
    ] = False
    variation_status: Annotated[
        bool,
        about(
            "For the catalogue: gives each variation a field `status`, which says whether the online store offers "
            "that variation."
        ),
    ] = False
    notify_customer: Annotated[
        bool | None,
        about(
            "Whether Shopify emails the customer about a shipment or a cancellation. The email for a shipment has "
            "its tracking number.",
            default="`false`; for shipments, `hub check` warns until you set it",
        ),
    ] = None
    restock: Annotated[bool, about("Whether a cancellation puts the order's units back into stock.")] = True
    refund: Annotated[
        bool,
        about(
            "Whether a cancellation refunds the payment, or voids a payment that is only authorized. This moves money."
        ),
    ] = False
