"""What staff do to the products of the WooCommerce stand-in, and what it then has."""

from __future__ import annotations

import html
from collections.abc import Mapping
from decimal import Decimal
from typing import Any

from crdtsync.testing.webhooks import StandIn
from crdtsync.testing.woocommerce import forms
from crdtsync.testing.woocommerce.shapes import Json, Shapes, time_text
from crdtsync.testing.woocommerce.shop import Product, Shop
from crdtsync.testing.woocommerce.terms import Term

Price = Decimal | str | float
Item = str | int  # the SKU of a product or a variation, or its id


class ProductActions(StandIn):
    """The part of `WooCommerceStandIn` that is about the catalogue."""

    shop: Shop

    def add_product(self, sku: str, title: str, price: Price, stock: int | None, **fields: Any) -> None:
        """Add a product.  With a stock of None, its stock is not managed.

        `fields` are others of the API, such as `type`, `status`, `description`, `sale_price`, `weight`, `categories`,
        `attributes` and `images`.
        """
        with self.lock:
            self.shop.create({"sku": sku, **_fields(title, price, stock), **fields})

    def add_import_placeholder(self, sku: str) -> None:
        """Reserve a SKU as the CSV importer does, which later edits the product or deletes it permanently."""
        with self.lock:
            self.add_product(sku, f"Import placeholder for {sku}", "", None, status="importing")

    def add_variation(
        self, parent: Item, sku: str, option: str | Mapping[str, str], price: Price, stock: int | None, **fields: Any
    ) -> None:
        """Add a variation to the product `parent`.  It inherits its SKU if `sku` is empty.

        `option` is a value such as "Red", or values by name, as in {"Size": "M", "Colour": "Red"}.
        """
        with self.lock:
            product = self._product(parent)
            if not isinstance(option, str):
                self.shop.offer(product, option)
                ids = {each.name: each.shared.id for each in product.attributes if each.shared}
                fields["attributes"] = [
                    {"id": ids.get(name, 0), "name": name, "option": option[name]} for name in option
                ]
            title = option if isinstance(option, str) else None
            self.shop.create({"sku": sku, **_fields(title, price, stock), **fields}, product)

    def add_category(self, path: str) -> int:
        """The id of a category such as "Clothing > T-shirts", which is added unless the shop has it."""
        with self.lock:
            top, *below = path.split(" > ")
            term = self.shop.terms.categories.found_or_added(top)
            for name in below:
                term = self.shop.terms.categories.found_or_added(name, term)
            return term.id

    def rename_category(self, path: str, new_path: str) -> None:
        """Give a category another name or place.  No product's date changes, and no webhook is sent."""
        with self.lock:
            term, (above, _, name) = self._category(path), new_path.rpartition(" > ")
            term.parent = self.shop.terms.categories[self.add_category(above)] if above else None
            term.name = forms.user_name(name)

    def delete_category(self, path: str) -> None:
        """No product's date changes, and no webhook is sent."""
        with self.lock:
            self.shop.terms.categories.remove(self._category(path))

    def edit(
        self,
        sku: Item,
        *,
        title: str | None = None,
        price: Price | None = None,
        stock: int | None = None,
        **fields: Any,
    ) -> None:
        """Change a product as the staff would.  `fields` are as for `add_product`."""
        with self.lock:
            self.shop.update(self._product(sku), _fields(title, price, stock) | fields)

    def set_type(self, sku: Item, type: str, **fields: Any) -> None:
        """Make a product simple, variable, grouped or external.  `fields` are changed too, as by `edit`.

        A variable one keeps its stock, and has no price.  Any other loses its variations for good, without a webhook.
        """
        self.edit(sku, type=type, **fields)

    def set_stock(self, sku: Item, level: int | None) -> None:
        """Let a product or a variation manage its own stock, or with None switch that off."""
        self.edit(sku, stock=level, manage_stock=level is not None)

    def hold_stock_in_product(self, sku: Item, level: int) -> None:
        """Let all variations of a product sell from one level."""
        with self.lock:
            for number in self._product(sku).variations:
                self.set_stock(number, None)
            self.set_stock(sku, level)

    def hold_stock_in_variations(self, sku: Item, level: int) -> None:
        """Give each variation of a product this level of its own, and take the product's away."""
        with self.lock:
            for number in self._product(sku).variations:
                self.set_stock(number, level)
            self.set_stock(sku, None)

    def set_enabled(self, sku: Item, is_enabled: bool) -> None:
        """Tick or clear a variation's box "Enabled"."""
        self.edit(sku, status="publish" if is_enabled else "private")

    def set_sale(self, sku: Item, price: Price | None, start: int = 0, end: int = 0) -> None:
        """Set or remove the sale price.  It holds between two times, in seconds since 1970, if they are given."""
        dates = {"date_on_sale_from_gmt": time_text(start) or "", "date_on_sale_to_gmt": time_text(end) or ""}
        with self.lock:
            self.shop.update(self._product(sku), {"sale_price": "" if price is None else price, **dates})

    def rename(self, sku: Item, new_sku: str, *, checked: bool = True) -> None:
        """Change or empty a SKU.  Without `checked` it may be another product's, as after an import."""
        with self.lock:
            product = self._product(sku)
            if not checked:
                self.shop.store(product, sku=new_sku)
            self.shop.update(product, {"sku": new_sku} if checked else {})

    def delete(self, sku: Item, *, permanently: bool = False) -> None:
        """Move a product to the trash.  A permanent deletion, as that of a variation always is, sends no webhook."""
        with self.lock:
            product = self._product(sku)
            if product.parent or permanently:
                self.shop.purge(product)
            else:
                self.shop.set_trashed(product, True)

    def restore(self, sku: str) -> None:
        """Take a product out of the trash."""
        with self.lock:
            trashed = {each.sku: each for each in self.shop.with_sku(sku) if each.status == "trash"}
            self.shop.set_trashed(trashed[sku], False)

    def item(self, sku: Item) -> Json:
        """A product or a variation as the API shows it, with its `id`, `type`, `status` and `sale_price`."""
        with self.lock:
            return Shapes(self.shop).product(self._product(sku), raw=True)

    def products(self) -> dict[str, dict[str, Any]]:
        """The title, regular price and stock of each product and variation that has a SKU and is not in the trash."""
        with self.lock:
            return {
                sku: {
                    "title": html.unescape(item.name),
                    "price": Decimal(item.regular_price) if item.regular_price else None,
                    "stock": item.stock_quantity,
                }
                for sku, item in self.shop.skus.items()
            }

    def catalogue(self) -> dict[str, dict[str, Any]]:
        """By SKU, the `title`, `status`, `categories`, `attributes`, `images` and `variations` of each product.

        An image is the address that it came from.  A variation is its SKU, with its options by name.
        """
        with self.lock:
            return {sku: _entry(item) for sku, item in self.shop.skus.items() if not item.parent}

    @property
    def media(self) -> list[str]:
        """For each file in the media library, the address that it came from."""
        with self.lock:
            return [image.source for image in self.shop.media.images.values()]

    @property
    def broken_images(self) -> set[str]:
        """Add the addresses that the shop cannot download.  It takes any other that names an image file."""
        return self.shop.media.broken

    def _category(self, path: str) -> Term:
        return {term.path: term for term in self.shop.terms.categories.values()}[path]

    def _product(self, sku: Item) -> Product:
        if isinstance(sku, int):
            found: Product = self.shop.posts["product"][sku]
            return found
        return self.shop.skus.get(sku) or self.shop.skus[forms.plain_text(sku)]


def _entry(product: Product) -> dict[str, Any]:
    names = {each.key: each.name for each in product.attributes}
    return {
        "title": html.unescape(product.name),
        "status": "published" if product.status == "publish" else "draft",
        "categories": sorted(each.path for each in product.categories),
        "attributes": {each.name: list(each.options) for each in product.attributes if not each.variation},
        "images": [each.source for each in product.images],
        "variations": {
            each.sku: {names[key]: value for key, value in each.options.items() if key in names}
            for each in product.variations.values()
            if each.status != "trash"
        },
    }


def _fields(title: str | None, price: Price | None, stock: int | None) -> dict[str, Any]:
    """The shop ignores a None."""
    fields = {"name": title and forms.typed(title), "regular_price": price}
    return fields if stock is None else fields | {"manage_stock": True, "stock_quantity": stock}
