"""A shop's webhooks as objects of the hub's inventory.  A person creates them, but they serve only the hub."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import urlsplit

from crdtsync.hub.kit.hub_objects import HubObject

WEBHOOK = "webhook"
DISABLED_AT = "webhooks disabled at"  # a note: when the shop last gave up on a webhook although the hub was running
AMBIGUOUS = "Webhooks lead to several hubs with a system of this name. Delete this one in the shop if it is this hub's."


def leads_to(url: str, system: str) -> bool:
    return urlsplit(url).path.rstrip("/").endswith(f"/hooks/{system}")


def webhook_objects(system: str, hooks: Iterable[tuple[object, str, str]]) -> list[HubObject]:
    """Those of (id, topic, URL) that lead to a system.  The hub does not know its own public address."""
    ours = [(id, topic, _place(url)) for id, topic, url in hooks if leads_to(url, system)]
    stays = AMBIGUOUS if len({place for _, _, place in ours}) > 1 else ""
    return [
        HubObject(WEBHOOK, f"{topic} to {place}", serves_reading=True, former=id, stays=stays)
        for id, topic, place in ours
    ]


def _place(url: str) -> str:
    """Without a password or a query, which may be secret."""
    parts = urlsplit(url)
    return parts.netloc.rpartition("@")[2] + parts.path.rstrip("/")
