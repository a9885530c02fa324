"""What a shop's connector knows about the other shops that have the same products.

A product that may differ from another shop's in its terms is created *for review*: as a draft that only staff publish.
Until then it shows the status that it was given, so the draft does not travel back.
"""

from __future__ import annotations

import logging
from typing import Any

from crdtsync.hub.connector import Notes
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub")


class OtherShops:
    """Answers as if there were no other shops.  The hub gives a connector one that knows its file and its records."""

    lacks_terms = False  # there are some, and the flows do not carry the terms of sale between them

    def needs_review(self, flow: Flow, key: str) -> bool:
        """Whether it is another shop's and lacks its terms, or is older than this shop, which nobody has checked."""
        return False


class SharesProducts:
    """Marks a connector whose products other shops may sell too."""

    other_shops = OtherShops()

    @staticmethod
    def alias_of_variations(parent_ref: Any) -> str:
        """Return the alias that the events of all variations of a parent have."""
        return str(parent_ref)


def announce_review(system: str, key: str) -> None:
    log.info("%s: %r is created as a draft. Check its tax and shipping, and publish it in that shop.", system, key)


def is_reviewed(notes: Notes, product: object, *, is_published: bool) -> bool:
    """Whether staff have ever published it.  The mark in the shop would not show that once they withdraw it."""
    name = f"reviewed {product}"
    if is_published and not notes.get(name):
        notes.put(name, True)
    return bool(notes.get(name))
