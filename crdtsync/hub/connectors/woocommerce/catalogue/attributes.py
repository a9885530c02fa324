"""A product's attributes and a variation's options, by name.

In WooCommerce a parent's options are those of its attributes that are used for variations.  It takes the list of both
only as a whole.  A name that the shop has a shared attribute for gets that one, so that its filters find the product.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property

from crdtsync.hub.connectors.shop_catalogue import value_of
from crdtsync.hub.connectors.woocommerce.api import Api
from crdtsync.hub.connectors.woocommerce.events import Item
from crdtsync.hub.connectors.woocommerce.texts import from_html, stored_sku


def attributes_of(product: Item) -> dict[str, list[str]]:
    entries = (entry for entry in product.get("attributes") or () if not _is_option(entry, product))
    return {from_html(entry["name"]): [from_html(each) for each in entry["options"]] for entry in entries}


def options_of(variation: Item) -> dict[str, str]:
    """Without those for which it stands for any value."""
    entries = variation.get("attributes") or ()
    return {from_html(entry["name"]): from_html(entry["option"]) for entry in entries if entry["option"]}


def dropped_options(wanted: Mapping[str, str], variation: Item) -> list[str]:
    """A sentence about each option that the shop has left out of a variation while it reported success."""
    return [
        f"WooCommerce has not stored the option {name!r}, so the variation stands for any value of it. If that is a "
        "shared attribute, give it a slug in Latin letters, and replay this letter."
        for name in wanted
        if value_of(options_of(variation), name) is None
    ]


def merged_values(wanted: Mapping[str, Sequence[str]], product: Item) -> list[str]:
    """Return a sentence about each value that the shop has replaced by one that its database counts as equal."""
    entries = product.get("attributes") or ()
    return [
        f"WooCommerce takes {value!r} for another value of the shared attribute {name!r}, since it ignores accents. "
        "Spell it like that one, or make it differ in a letter."
        for name, values in wanted.items()
        if (entry := _entry_named(entries, name)) is not None and entry["id"]
        for value in values
        if _spelled(entry, value) is None
    ]


def _is_option(entry: Item, product: Item) -> bool:
    return product.get("type") == "variable" and bool(entry.get("variation"))


def _entry_named(entries: Sequence[Item], name: str) -> Item | None:
    return next((entry for entry in entries if from_html(entry["name"]).casefold() == name.casefold()), None)


def _spelled(entry: Item, value: str) -> str | None:
    """The value as the attribute has it."""
    return next((each for each in entry["options"] if from_html(each).casefold() == value.casefold()), None)


def _check(name: str, values: Sequence[str]) -> None:
    for text in (name, *values):
        if "|" in text or "\\" in text or from_html(stored_sku(text)) != text:
            raise ValueError(
                f"WooCommerce cannot store {text!r:.80} in an attribute. Leave out tags, `|`, backslashes and percent "
                "escapes."
            )


def without_unused(entries: Sequence[Item], former: Sequence[Item], variations: Sequence[Item]) -> list[Item]:
    """A parent's attributes without the options of its `former` variations that none of its `variations` offers.

    A variation without a value for an option offers all of its values.  So such an option goes only when the hub has
    taken it from a variation that stays, or when deleted variations had all of its values.
    """
    kept, present = [], {each["id"] for each in variations}
    edited = [each for each in former if each["id"] in present]
    for entry in entries:
        name = from_html(entry["name"])
        lost, used = _values(former, name) - {""}, _values(variations, name)
        if not (entry["variation"] and lost):
            kept.append(entry)
            continue
        left = [each for each in entry["options"] if from_html(each).casefold() not in lost - used]
        if not any(used) and (not variations or not left or any(_values(edited, name))):
            continue
        kept.append(entry if "" in used else entry | {"options": left})
    return kept


def _values(variations: Sequence[Item], name: str) -> set[str]:
    """The values that they have for an option, in lower case.  It has "" if one of them has none."""
    return {(value_of(options_of(each), name) or "").casefold() for each in variations}


class Attributes:
    """For one batch.  Its methods raise ValueError with the text of a dead letter."""

    def __init__(self, api: Api) -> None:
        self._api = api

    @cached_property
    def _shared(self) -> list[Item]:
        return list(self._api.call("GET", "products/attributes"))

    def entries_for(self, wanted: Mapping[str, list[str]], product: Item) -> list[Item]:
        """All of a product's attributes, once it has the wanted ones."""
        present = product.get("attributes") or []
        entries = [each for each in present if _is_option(each, product) or value_of(wanted, from_html(each["name"]))]
        for name, values in wanted.items():
            entry = _entry_named(entries, name)
            if entry is not None and _is_option(entry, product):
                raise ValueError(f"{name!r} is an option of this product's variations, so it cannot be an attribute.")
            if entry is None or [from_html(each) for each in entry["options"]] != values:
                _check(name, values)
                entries = self._with(entries, name, values, is_option=False)
        return entries

    def with_options(self, entries: list[Item], options: Mapping[str, str]) -> tuple[list[Item], list[Item]]:
        """A parent's attributes once they offer these options, and the attributes of the variation that has them."""
        of_variation = []
        for name, value in options.items():
            entry = _entry_named(entries, name)
            if entry is not None and not entry["variation"]:
                raise ValueError(f"{name!r} is an attribute of the parent, so it cannot be an option too.")
            spelled = _spelled(entry, value) if entry else None
            if entry is None or spelled is None:
                _check(name, [value])
                entries = self._with(entries, name, [*(entry["options"] if entry else ()), value], is_option=True)
                entry = entry or entries[-1]
            of_variation.append({"id": entry["id"], "name": entry["name"], "option": spelled or value})
        return entries, of_variation

    def _with(self, entries: list[Item], name: str, values: list[str], *, is_option: bool) -> list[Item]:
        if (entry := _entry_named(entries, name)) is not None:
            return [each | {"options": values} if each is entry else each for each in entries]
        shared = _entry_named(self._shared, name) or {"id": 0, "name": name}
        position = max((each["position"] + 1 for each in entries), default=0)
        entry = {"id": shared["id"], "name": shared["name"], "position": position, "options": values}
        return [*entries, entry | {"visible": True, "variation": is_option}]
