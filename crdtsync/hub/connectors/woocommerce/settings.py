"""The keys of a WooCommerce system and of its flows."""

from __future__ import annotations

from typing import Annotated, Literal

from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Table


class Settings(Table, kw_only=True):
    url: Annotated[str, about("The site's address, without `/wp-json`.")] = ""
    key: Annotated[
        str,
        about(
            "The consumer key of the REST API. Over HTTPS, the hub sends the key and its secret by Basic "
            "authentication. Over HTTP, it uses them to sign requests with OAuth 1.0a."
        ),
    ] = ""
    key_secret: Annotated[str, about("The consumer secret.")] = ""
    webhook_secret: Annotated[str, about("The secret of the webhooks.")] = ""
    query_auth: Annotated[
        bool,
        about(
            "Sends the key in the URL's query, for web servers that drop the Authorization header. The key then "
            "appears in the server's access log."
        ),
    ] = False
    overlap: Annotated[
        Seconds,
        about(
            "How far each poll overlaps the previous one, in order to catch changes that the shop was slow to "
            "save. The hub also waits this long before it acts on a stock level that no order explains."
        ),
    ] = Seconds(30)
    sweep_interval: Annotated[
        Seconds,
        about(
            "How often a poll also reads all customers and variations. The API cannot list these by their time of "
            "change, so other polls read no customers, and only the variations of changed products."
        ),
    ] = Seconds(900)
    reactivate_webhooks: Annotated[
        bool,
        about(
            "Whether the hub reactivates this system's webhooks when the shop has disabled them. Webhooks that "
            "are paused stay paused."
        ),
    ] = True
    passive_gateways: Annotated[
        tuple[str, ...],
        about(
            "The ids of the payment methods that move no money when an order is completed or cancelled. See "
            "[Payments and emails](#payments-and-emails)."
        ),
    ] = ("bacs", "cheque", "cod", "paypal")
    without_sku: Annotated[
        Literal["quarantine", "skip"],
        about(
            'What to do with a product or variation that has no SKU of its own. `"quarantine"` sets it aside as a '
            'dead letter, and `"skip"` ignores it.'
        ),
    ] = "quarantine"
    timeout: Annotated[Seconds, about("The time limit for each request.")] = Seconds(60)
    ca_file: Annotated[str, about("A file with the certificates of a private certificate authority.")] = ""
    insecure: Annotated[bool, about("Allows plain HTTP to an address other than loopback.")] = False

    def __post_init__(self) -> None:
        if self.url:
            check_url("url", self.url, insecure=self.insecure)
        if (self.key or self.key_secret) and not (self.url and self.key and self.key_secret):
            raise ValueError("The REST API needs all of `url`, `key` and `key_secret`")
        if not (self.key or self.webhook_secret):
            raise ValueError("Set webhook_secret to read webhooks, or url, key and key_secret for the REST API")
        if self.overlap < 1:
            raise ValueError("`overlap` must be at least one second, because the shop's times are whole seconds")
        if not self.timeout:
            raise ValueError("`timeout` must be more than 0")


class Options(Table, kw_only=True):
    later_keys = (
        *("catalogue", "variation_details", "variation_names"),
        *("notify_customer", "complete", "capture", "refund", "restock"),
    )
    former_defaults = {"notify_customer": False}

    catalogue: Annotated[
        bool,
        about(
            "For `products`: makes the flow's default `map` cover the fields of [the "
            "catalogue](../../guide/hub-catalogue.md)."
        ),
    ] = False
    variation_details: Annotated[
        bool, about("For the catalogue: gives each variation a `status` and a `description` of its own.")
    ] = False
    manage_stock: Annotated[
        bool,
        about(
            "Turns on a product's stock management when the hub writes its stock. If the hub creates a product "
            "with a stock level, it always turns stock management on."
        ),
    ] = False
    variation_names: Annotated[
        bool,
        about(
            "WooCommerce names a variation after its product and options, and ignores any other name. If this is "
            "true, the hub reports such an ignored name as a dead letter."
        ),
    ] = True
    history: Annotated[
        Seconds,
        about(
            "For a flow with `movements`: how far back the hub goes when it reads the shop's existing orders (a "
            "backfill)."
        ),
    ] = Seconds(86_400)
    notify_customer: Annotated[
        bool | None,
        about(
            "For `shipments` and `cancellations`: whether the customer gets an email. The email for a shipment "
            "has its tracking number. If you do not set this option, no email is sent, and `hub check` points "
            "that out for shipments."
        ),
    ] = None
    complete: Annotated[
        bool,
        about("For `shipments`: whether the hub sets an order to Completed when it writes the order's last shipment."),
    ] = True
    capture: Annotated[
        bool,
        about(
            "For `shipments`: lets the hub complete an order even if the order is on hold, or if completing it "
            "may make the payment gateway take the money."
        ),
    ] = False
    refund: Annotated[
        bool,
        about(
            "For `cancellations`: lets the hub refund a paid order through its payment gateway, and cancel an "
            "order even if the gateway may then void the payment."
        ),
    ] = False
    restock: Annotated[
        bool,
        about(
            "For `cancellations`: whether the order's units go back into stock. It must be true, because "
            "WooCommerce always restocks them."
        ),
    ] = True

    def __post_init__(self) -> None:
        if not self.restock:
            raise ValueError("WooCommerce always restocks an order that is cancelled. Remove `restock = false`")
