"""The mutations of products and variants."""

from __future__ import annotations

from typing import Any

from graphql import GraphQLError

from crdtsync.testing.shopify.model import money, number
from crdtsync.testing.shopify.mutations import refused
from crdtsync.testing.shopify.nodes import product_node, variant_node
from crdtsync.testing.shopify.paging import Node
from crdtsync.testing.shopify.shop import Shop

PRODUCT_FIELDS = {
    "title": "title",
    "descriptionHtml": "description",
    "vendor": "vendor",
    "productType": "product_type",
    "status": "status",
}
VARIANT_SETTINGS = {"taxable": "taxable", "inventoryPolicy": "inventory_policy"}
TITLE_MAX = 255


def _product_values(input: Node) -> Node:
    """Attributes of a Product.  Raises ValueError."""
    values = {name: (input[key] or "").strip() for key, name in PRODUCT_FIELDS.items() if key in input}
    if not 0 < len(values.get("title", "-")) <= TITLE_MAX:
        raise ValueError(f"Title must have 1 to {TITLE_MAX} characters")
    if values.get("status") == "":
        raise ValueError("Status must not be null")
    return values


def _variant_values(input: Node) -> Node:
    """Attributes of a Variant.  Raises ValueError."""
    values: Node = {"barcode": input["barcode"]} if "barcode" in input else {}
    values |= {name: input[key] for key, name in VARIANT_SETTINGS.items() if key in input}
    if options := input.get("optionValues"):
        values["title"] = " / ".join(option["name"] for option in options)
    if "price" in input:
        values["price"] = money(input["price"])
    if "compareAtPrice" in input:
        values["compare_at_price"] = None if input["compareAtPrice"] is None else money(input["compareAtPrice"])
    return values


def _tags(tags: list[str]) -> set[str]:
    return {part.strip() for tag in tags for part in tag.split(",")} - {""}


class ProductMutations:
    def __init__(self, shop: Shop) -> None:
        self.shop = shop

    def productSet(self, _: Any, input: Node) -> Node:
        """Only creates."""
        try:
            values = _product_values({"title": "", **input})
            variants = [(given, _variant_values(given)) for given in input.get("variants") or [{}]]
        except ValueError as error:
            return refused(str(error), "input")
        if input.get("handle") in self.shop.handles:
            return refused("Handle is already in use", "input", "handle")
        product = self.shop.new_product(values["title"], input.get("handle") or "")
        vars(product).update(values, tags=sorted(_tags(input.get("tags") or [])))
        product.template_suffix, product.seo = input.get("templateSuffix"), input.get("seo") or {}
        for given, values in variants:
            levels = {number(level["locationId"]): level["quantity"] for level in given.get("inventoryQuantities", ())}
            tracked = given.get("inventoryItem", {}).get("tracked")
            variant = self.shop.new_variant(product, given.get("sku"), money(0), levels if tracked else {})
            vars(variant).update(values)
        self.shop.changed(product)
        return {"product": product_node(product), "userErrors": []}

    def productUpdate(self, _: Any, product: Node) -> Node:
        if not (stored := self.shop.products.get(number(product.get("id") or ""))):
            return refused("Product does not exist", "id")
        try:
            vars(stored).update(_product_values(product))
        except ValueError as error:
            return refused(str(error))
        self.shop.changed(stored)
        return {"product": product_node(stored), "userErrors": []}

    def productDelete(self, _: Any, input: Node) -> Node:
        if not (product := self.shop.products.get(number(input["id"]))):
            return refused("Product does not exist", "id")
        self.shop.delete_variants(product, list(product.variants))
        return {"userErrors": []}

    def productVariantsBulkCreate(self, _: Any, productId: str, variants: list[Node], strategy: str) -> Node:
        if strategy != "PRESERVE_STANDALONE_VARIANT":
            raise GraphQLError("The stand-in adds variants only with the strategy PRESERVE_STANDALONE_VARIANT")
        if not (product := self.shop.products.get(number(productId))):
            return refused("Product does not exist", "productId")
        try:
            checked = [(given, _variant_values(given)) for given in variants]
        except ValueError as error:
            return refused(str(error), "variants")
        if {values.get("title") for _, values in checked} & {variant.title for variant in product.variants}:
            return refused("The variant already exists.", "variants")
        added = []
        for given, values in checked:
            item, quantities = given.get("inventoryItem", {}), given.get("inventoryQuantities", ())
            levels = {number(level["locationId"]): level["availableQuantity"] for level in quantities}
            tracked = levels if item.get("tracked") else {}
            added.append(self.shop.new_variant(product, item.get("sku"), money(0), tracked))
            vars(added[-1]).update(values)
        self.shop.changed(product)
        return {"productVariants": [variant_node(variant) for variant in added], "userErrors": []}

    def productVariantsBulkUpdate(self, _: Any, productId: str, variants: list[Node]) -> Node:
        changes = {}
        for index, given in enumerate(variants):
            variant = self.shop.variants.get(number(given.get("id") or ""))
            if not variant or variant.product.id != number(productId):
                return refused("Product variant does not exist", "variants", index, "id")
            try:
                changes[variant] = _variant_values(given)
            except ValueError as error:
                return refused(str(error), "variants", index, "price")
        for (variant, values), given in zip(changes.items(), variants, strict=False):
            vars(variant).update(values)
            if sku := (given.get("inventoryItem") or {}).get("sku"):
                self.shop.rename(variant, sku)
        self.shop.changed(self.shop.products[number(productId)], changes)
        return {"productVariants": [variant_node(variant) for variant in changes], "userErrors": []}

    def productVariantsBulkDelete(self, _: Any, productId: str, variantsIds: list[str]) -> Node:
        product, ids = self.shop.products.get(number(productId)), set(map(number, variantsIds))
        variants = [variant for variant in product.variants if variant.id in ids] if product else []
        if not product or len(variants) < len(ids):
            return refused("At least one variant does not belong to the product", "variantsIds")
        if len(variants) == len(product.variants):
            return refused("The last variant of a product cannot be deleted", "variantsIds")
        self.shop.delete_variants(product, variants)
        return {"userErrors": []}

    def tagsAdd(self, _: Any, id: str, tags: list[str]) -> Node:
        return self._retag(id, _tags(tags), set())

    def tagsRemove(self, _: Any, id: str, tags: list[str]) -> Node:
        return self._retag(id, set(), _tags(tags))

    def _retag(self, id: str, added: set[str], removed: set[str]) -> Node:
        if not (product := self.shop.products.get(number(id))):
            return refused("Product does not exist", "id")
        product.tags = sorted((set(product.tags) | added) - removed)
        self.shop.changed(product)
        return {"userErrors": []}
