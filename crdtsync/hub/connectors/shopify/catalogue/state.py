"""A product as Shopify has it, with the note that the hub keeps on it.

| Shopify | so |
|---|---|
| a product has no SKU | a parent's key is in a unique metafield, or else it is the handle |
| a product needs a variant | a parent without variations has a *placeholder*, which has no SKU and no option values |
| a variant needs a value for each option | an option that a variation lacks has the value `UNSET` |
| an image does not tell where it came from | the note has the address of each |
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec

from crdtsync.hub.connectors.shop_catalogue import Entry, Kind
from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.catalogue import terms
from crdtsync.hub.connectors.shopify.documents import Lookup, Nested
from crdtsync.hub.connectors.shopify.metafields import Name
from crdtsync.hub.connectors.shopify.queries import CREATED
from crdtsync.hub.connectors.shopify.records import seconds

KEY = Name("crdtsync", "parent_sku")
NOTE = Name("crdtsync", "catalogue")  # on a variant, it has only the spellings
ATTRIBUTES = Name("crdtsync", "attributes")
UNSET = "\N{EM DASH}"
NO_VALUES = (UNSET, "Default Title")
OWN = ""  # in place of a variation's SKU: the product itself

VARIATION = f"selectedOptions {{ name value }} media(first: 1) {{ nodes {{ id }} }} {NOTE.select('note', 'value')}"
_FIELDS = f"""id title descriptionHtml vendor productType status handle tags updatedAt publishedAt hasOnlyDefaultVariant
    options {{ id name }} {KEY.select("key", "value")} {NOTE.select("note", "value")}
    {ATTRIBUTES.select("attributes", "value")}"""
_MEDIA = "id status mediaContentType mediaErrors { message } ... on MediaImage { image { url } }"
_LISTS = Nested("Product", "media", _MEDIA, 10), Nested("Product", "collections", "id title", 15)
_LINKS = "options { linkedMetafield { key } optionValues { id name } }"


def product_lookup(further_fields: str, variation: str) -> Lookup:
    """`variation` is what it selects of each variant.  If that is empty, it reads the product alone."""
    if not variation:
        return Lookup("Product", f"{_FIELDS} {further_fields}", _LISTS)
    variants = Nested("Product", "variants", f"id sku {CREATED} {variation}", 8)
    return Lookup("Product", f"{_FIELDS} {_LINKS} {further_fields}", (*_LISTS, variants))


class Upload(msgspec.Struct):
    """Noted before images are sent.  They are then the product's first media that are not among those it `had`."""

    had: list[str]
    addresses: list[str]


class Note(msgspec.Struct, omit_defaults=True):
    is_unclaimed: bool = False  # the record of the parent has not been written yet
    is_held: bool = False  # it is to be published once it is complete
    is_empty: bool = False  # it is held, and the hub has left it without a variation
    needs_review: bool = False  # only staff publish it; see `other_shops.py`
    is_unlisted: bool = False  # it is to be, which a draft's status cannot say
    # By the SKU of a variation, or `OWN`: the fields of `Entry` that are being written or were refused.
    unfinished: dict[str, list[str]] = {}
    written: dict[str, Any] = {}  # see `shop_catalogue.spellings`
    sources: dict[str, str] = {}  # the address that each image came from, by its id
    unlisted: list[str] = []  # the images that are not among the product's `images`, such as those of variations
    upload: Upload | None = None

    def is_unfinished(self, owner: str, name: str) -> bool:
        return name in self.unfinished.get(owner, ())

    def begin(self, owner: str, names: Iterable[str]) -> None:
        if merged := sorted({*self.unfinished.get(owner, ()), *names}):
            self.unfinished[owner] = merged

    def finish(self, owner: str, names: Iterable[str]) -> None:
        self.begin(owner, set(self.unfinished.pop(owner, ())).difference(names))


def decoded(metafield: Node | None, kind: Any) -> Any:
    """The value of a JSON metafield.  None if there is none, or if staff have given it another shape."""
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(metafield["value"], type=kind) if metafield else None
    return None


def json_metafield(name: Name, value: Any) -> Node:
    return {**name._asdict(), "type": "json", "value": msgspec.json.encode(value).decode()}


def key_metafield(key: str) -> Node:
    return {**KEY._asdict(), "type": "id", "value": key}


def options_of(variant: Node) -> dict[str, str]:
    return {each["name"]: each["value"] for each in variant["selectedOptions"] if each["value"] not in NO_VALUES}


def image_of(variant: Node) -> str | None:
    return next((each["id"] for each in variant["media"]["nodes"]), None)


def spellings_of(variant: Node) -> dict[str, Any]:
    return decoded(variant["note"], dict[str, Any]) or {}


class ShopProduct:
    def __init__(self, node: Node, manual: set[str], *, may_be_unlisted: bool = False) -> None:
        """`manual`: the ids of the collections that are categories.  `may_be_unlisted`: a flow maps the visibility."""
        self._selling = ("ACTIVE", "UNLISTED") if may_be_unlisted else ("ACTIVE",)
        self.id: str = node["id"]
        self.note_categories(node["collections"], manual)
        self.note: Note = decoded(node["note"], Note) or Note()
        self.saved_note = json_metafield(NOTE, self.note)
        self.take(node)
        if self.note.is_empty and self.variations and not self.note.needs_review:
            # Staff have added one, so it is theirs to publish.
            self.note.is_held = self.note.is_empty = False

    def note_categories(self, collections: Iterable[Node], manual: set[str]) -> None:
        self.categories: dict[str, str] = {each["id"]: each["title"] for each in collections if each["id"] in manual}

    def take(self, node: Node) -> None:
        """Take a newer state of the product, but keep the note."""
        self.node = node
        self.media: dict[str, Node] = {each["id"]: each for each in node["media"]}
        self.variants: dict[str, Node] = {each["id"]: each for each in node.get("variants", ())}
        if upload := self.note.upload:
            added = [id for id in self.images if id not in upload.had]
            for id, address in zip(added, upload.addresses, strict=False):
                if len(added) >= len(upload.addresses) and id not in self.note.sources:
                    self.note.sources[id] = address
                    self.note.unlisted.append(id)

    @property
    def version(self) -> int:
        return seconds(self.node["updatedAt"])

    @property
    def key(self) -> str | None:
        """None for a simple product."""
        if self.node["key"]:
            return str(self.node["key"]["value"])
        return None if self.node["hasOnlyDefaultVariant"] else str(self.node["handle"])

    @property
    def is_parent_record(self) -> bool:
        return self.key is not None and not self.note.is_unclaimed

    @property
    def kind_of_variants(self) -> Kind:
        return "simple" if self.key is None else "variation"

    @property
    def is_on_sale(self) -> bool:
        return bool(self.is_active and self.node["publishedAt"])

    @property
    def is_active(self) -> bool:
        return self.node["status"] in self._selling

    @property
    def is_unlisted(self) -> bool:
        return bool(self.node["status"] == "UNLISTED" or self.note.is_unlisted)

    @property
    def is_held(self) -> bool:
        """Staff end that by publishing or archiving it.  To archive one that is for review only turns it down."""
        is_withdrawn = self.node["status"] == "ARCHIVED" and not self.note.needs_review
        return self.note.is_held and not (self.is_on_sale or is_withdrawn)

    @property
    def is_complete(self) -> bool:
        return bool(self.variations) and not (self.note.unfinished or self.note.is_unclaimed)

    @property
    def option_names(self) -> list[str]:
        return [] if self.node["hasOnlyDefaultVariant"] else [each["name"] for each in self.node["options"]]

    @property
    def linked_options(self) -> dict[str, dict[str, str]]:
        """The options whose values come from a metafield, as colour swatches do.  Each has its values' ids by name."""
        linked = (option for option in self.node["options"] if option["linkedMetafield"])
        return {option["name"]: {each["name"]: each["id"] for each in option["optionValues"]} for option in linked}

    def is_placeholder(self, variant: Node) -> bool:
        return self.key is not None and not variant["sku"] and not options_of(variant)

    @property
    def variations(self) -> list[Node]:
        return [variant for variant in self.variants.values() if not self.is_placeholder(variant)]

    @property
    def images(self) -> list[str]:
        """Their ids, without videos and models."""
        return [id for id, each in self.media.items() if each["mediaContentType"] == "IMAGE"]

    @property
    def listed_images(self) -> list[str]:
        return [id for id in self.images if id not in self.note.unlisted and self.address_of(id)]

    def address_of(self, id: str | None) -> str | None:
        """None for an image that is not ready."""
        if id is None or not (image := self.media.get(id, {}).get("image")):
            return None
        return self.note.sources.get(id) or str(image["url"])

    def entry(self, variant: Node | None = None) -> Entry:
        """Return the entry of the product itself, or of one of its variations."""
        if variant is not None:
            address = self.address_of(image_of(variant))
            images, is_published = [address] if address else [], variant.get("isPublished", True)
            entry = Entry(parent=self.key, options=options_of(variant), images=images, is_published=is_published)
            entry.terms = terms.of_variant(variant)
            return entry
        only = next(iter(self.variants.values()), {}) if self.key is None else {}
        return Entry(
            title=self.node["title"],
            description=self.node["descriptionHtml"] or None,
            is_published=self.is_on_sale or self.is_held,
            categories=[(title,) for title in dict.fromkeys(self.categories.values())],
            attributes=decoded(self.node["attributes"], dict[str, list[str]]) or {},
            images=list(dict.fromkeys(filter(None, map(self.address_of, self.listed_images)))),
            terms=terms.of_variant(only) | {"visibility": "hidden" if self.is_unlisted else None},
        )
