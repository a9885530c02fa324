"""What an order's line has sold: the options that the buyer chose, and the SKU of that time."""

from __future__ import annotations

from crdtsync.hub.connector import Notes
from crdtsync.hub.connectors.woocommerce.events import Item
from crdtsync.hub.connectors.woocommerce.texts import as_text, from_html

BACKORDERED = "Backordered"  # a key in a line's metadata, under which the shop counts the units that it lacked


def chosen_options(line: Item) -> list[tuple[str, str]]:
    """The names and values that the shop shows under a line, which include the fields that extensions add."""
    options = []
    for entry in line.get("meta_data") or ():
        name, value = entry.get("display_key", entry["key"]), entry.get("display_value", entry["value"])
        is_hidden = as_text(entry["key"]).startswith("_") or entry["key"] == BACKORDERED
        if not (is_hidden or isinstance(value, dict | list)) and (text := as_text(value).strip()):
            options.append((from_html(as_text(name)), from_html(text)))
    return options


def full_name(line: Item) -> str:
    """The line's name, followed by its options unless the name ends with all of them."""
    name, options = from_html(line["name"]), chosen_options(line)
    if not options or sorted(name.rpartition(" - ")[2].split(", ")) == sorted(value for _, value in options):
        return name
    return f"{name} ({', '.join(f'{label}: {value}' for label, value in options)})"


class SoldSkus:
    """The shop does not store a line's SKU.  It shows the product's present one, and none after a deletion.

    So the first SKU of each line is noted, together with the ids of its product and variation.
    """

    def __init__(self, notes: Notes) -> None:
        self._notes = notes

    def of(self, order: Item) -> dict[int, str]:
        """By the id of a line, the SKU that was noted for it, unless the line is about another product now."""
        noted, skus = self._notes.get(_note_name(order)) or {}, {}
        for line in order["line_items"]:
            if (entry := noted.get(str(line["id"]))) is not None:
                sku, product, variation = entry
                # The id of what has been deleted is 0.
                if line.get("product_id") in (0, product) and line.get("variation_id") in (0, variation):
                    skus[line["id"]] = sku
        return skus

    def products(self, order: Item) -> dict[str, tuple[int, int]]:
        """By the id of a line with a noted SKU, the ids of its product and variation, even after their deletion."""
        noted = self._notes.get(_note_name(order))
        return {str(line): tuple(noted[str(line)][1:]) for line in self.of(order)}

    def history(self, order: Item) -> dict[str, tuple[str, tuple[int, int]]]:
        """By id, the SKU and the ids that were noted for each line that the order has ever had, oldest first."""
        noted = sorted((self._notes.get(_note_name(order)) or {}).items(), key=lambda each: int(each[0]))
        return {line: (sku, (product, variation)) for line, (sku, product, variation) in noted}

    def note(self, order: Item) -> None:
        """Note the present SKU of each line that has none yet."""
        known, name = self.of(order), _note_name(order)
        added = {
            str(line["id"]): [line["sku"], line.get("product_id"), line.get("variation_id")]
            for line in order["line_items"]
            if line.get("sku") and line["id"] not in known
        }
        if added:
            self._notes.put(name, (self._notes.get(name) or {}) | added)


def _note_name(order: Item) -> str:
    return f"skus of order {order['id']}"
