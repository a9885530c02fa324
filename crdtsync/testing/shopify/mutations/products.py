"""The mutations of products and variants."""

from __future__ import annotations

from typing import Any

from graphql import GraphQLError

from crdtsync.testing.shopify.catalogue import options
from crdtsync.testing.shopify.catalogue.state import Catalogue, metafields_in
from crdtsync.testing.shopify.model import NO_OPTIONS, Product, money, number
from crdtsync.testing.shopify.mutations import refused
from crdtsync.testing.shopify.nodes import product_node, variant_node
from crdtsync.testing.shopify.paging import Node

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


def _variant_values(input: Node, product: Product | None = None) -> Node:
    """Attributes of a Variant.  Raises ValueError."""
    values: Node = {"barcode": input["barcode"]} if "barcode" in input else {}
    values |= {name: input[key] for key, name in VARIANT_SETTINGS.items() if key in input}
    values |= (input.get("inventoryItem") or {}).get("measurement") or {}
    if chosen := input.get("optionValues"):
        values["options"] = options.chosen(product, chosen)
    if "price" in input:
        values["price"] = money(input["price"])
    if "compareAtPrice" in input:
        values["compare_at_price"] = None if input["compareAtPrice"] is None else money(input["compareAtPrice"])
    return values


def _tags(tags: list[str]) -> set[str]:
    return {part.strip() for tag in tags for part in tag.split(",")} - {""}


def _variant_image(product: Product, given: Node) -> Node:
    """Raises ValueError."""
    if "mediaId" not in given:
        return {}
    image = next((each for each in product.images if each.id == number(given["mediaId"] or "")), None)
    if given["mediaId"] and (image is None or image.status != "READY"):
        raise ValueError("Media does not exist on the product, or is not ready")
    return {"image": image}


class ProductMutations:
    def __init__(self, catalogue: Catalogue) -> None:
        self.catalogue, self.shop = catalogue, catalogue.shop

    def productSet(self, _: Any, input: Node, identifier: Node | None = None) -> Node:
        """A list that is given replaces the product's."""
        try:
            product = self._set(identifier["id"], input) if identifier else self._create(input)
        except ValueError as error:
            return refused(str(error), "input")
        self.shop.changed(product)
        return {"product": product_node(product), "userErrors": []}

    def _set(self, id: str, input: Node) -> Product:
        if input.keys() != {"files"}:
            raise GraphQLError("Of an existing product, the stand-in's productSet replaces only the files")
        product: Product | None = self.shop.products.get(number(id))
        if product is None:
            raise ValueError("Product does not exist")
        self.catalogue.set_images(product, input["files"])
        return product

    def _create(self, input: Node) -> Product:
        if "files" in input:
            raise GraphQLError("The stand-in's productSet takes files only for an existing product")
        values = _product_values({"title": "", **input})
        variants = [(given, _variant_values(given)) for given in input.get("variants") or [{}]]
        names = options.declared(input.get("productOptions"), input.get("variants"))
        options.check_variants(names, [each.get("options", NO_OPTIONS) for _, each in variants])
        self.catalogue.check_metafields(metafields_in(input), None)
        if input.get("handle") in self.shop.handles:
            raise ValueError("Handle is already in use")
        self.catalogue.count_new_variants(len(variants))
        product = self.shop.new_product(values["title"], input.get("handle") or "")
        vars(product).update(values, tags=sorted(_tags(input.get("tags") or [])))
        product.template_suffix, product.seo = input.get("templateSuffix"), input.get("seo") or {}
        product.options = {name: next(self.shop.ids) for name in names}
        self.catalogue.set_metafields(metafields_in(input), product)
        for given, values in variants:
            levels = {number(level["locationId"]): level["quantity"] for level in given.get("inventoryQuantities", ())}
            tracked = given.get("inventoryItem", {}).get("tracked")
            variant = self.shop.new_variant(product, given.get("sku"), money(0), levels if tracked else {})
            vars(variant).update(values, metafields=metafields_in(given))
        return product

    def productUpdate(self, _: Any, product: Node) -> Node:
        if not (stored := self.shop.products.get(number(product.get("id") or ""))):
            return refused("Product does not exist", "id")
        try:
            values = _product_values(product)
            joined = self.catalogue.manual_collections(product.get("collectionsToJoin") or ())
            left = self.catalogue.manual_collections(product.get("collectionsToLeave") or ())
            self.catalogue.check_metafields(metafields_in(product), stored)
        except ValueError as error:
            return refused(str(error))
        if self.shop.handles.get(handle := product.get("handle", stored.handle), stored) is not stored:
            return refused("Handle is already in use", "handle")
        self.shop.handles[handle], stored.handle = self.shop.handles.pop(stored.handle), handle
        self.catalogue.set_metafields(metafields_in(product), stored)
        vars(stored).update(values)
        stored.collections = [each for each in dict.fromkeys(stored.collections + joined) if each not in left]
        self.shop.changed(stored)
        return {"product": product_node(stored), "userErrors": []}

    def productDelete(self, _: Any, input: Node) -> Node:
        if not (product := self.shop.products.get(number(input["id"]))):
            return refused("Product does not exist", "id")
        self.shop.delete_variants(product, list(product.variants))
        return {"userErrors": []}

    def productVariantsBulkCreate(self, _: Any, productId: str, variants: list[Node], strategy: str) -> Node:
        if not (product := self.shop.products.get(number(productId))):
            return refused("Product does not exist", "productId")
        first, *others = product.variants
        removes = strategy == "REMOVE_STANDALONE_VARIANT" or (strategy == "DEFAULT" and first.options == NO_OPTIONS)
        removed = [first] if removes and not others else []
        try:
            checked = [(given, _variant_values(given, product) | _variant_image(product, given)) for given in variants]
            staying = [variant.options for variant in product.variants if variant not in removed]
            options.check_variants(product.options, staying + [values.get("options", {}) for _, values in checked])
        except ValueError as error:
            return refused(str(error), "variants")
        self.catalogue.count_new_variants(len(variants))
        added = []
        for given, values in checked:
            item, quantities = given.get("inventoryItem", {}), given.get("inventoryQuantities", ())
            levels = {number(level["locationId"]): level["availableQuantity"] for level in quantities}
            tracked = levels if item.get("tracked") else {}
            added.append(self.shop.new_variant(product, item.get("sku"), money(0), tracked))
            vars(added[-1]).update(values, metafields=metafields_in(given))
            added[-1].unpublished = set(self.catalogue.channels if given.get("published") is False else ())
        self.shop.delete_variants(product, removed)
        return {"productVariants": [variant_node(variant) for variant in added], "userErrors": []}

    def productVariantsBulkUpdate(self, _: Any, productId: str, variants: list[Node]) -> Node:
        if not (product := self.shop.products.get(number(productId))):
            return refused("Product does not exist", "productId")
        changes = {}
        for index, given in enumerate(variants):
            variant = self.shop.variants.get(number(given.get("id") or ""))
            if not variant or variant.product is not product:
                return refused("Product variant does not exist", "variants", index, "id")
            try:
                changes[variant] = values = _variant_values(given, product) | _variant_image(product, given)
            except ValueError as error:
                return refused(str(error), "variants", index, "price")
            values["options"] = variant.options | values.get("options", {})
        try:
            after = [changes[each]["options"] if each in changes else each.options for each in product.variants]
            options.check_variants(product.options, after)
        except ValueError as error:
            return refused(str(error), "variants")
        for (variant, values), given in zip(changes.items(), variants, strict=False):
            vars(variant).update(values, metafields=variant.metafields | metafields_in(given))
            if sku := (given.get("inventoryItem") or {}).get("sku"):
                self.shop.rename(variant, sku)
        self.shop.changed(product, changes)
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
