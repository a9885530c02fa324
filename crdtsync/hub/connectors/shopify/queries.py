"""The GraphQL documents that read products, customers and the app's installation."""

from __future__ import annotations

from crdtsync.hub.connectors.shopify import metafields
from crdtsync.hub.connectors.shopify.documents import Lookup, listing, search
from crdtsync.hub.connectors.shopify.records import CREATION, QUANTITIES, VariantShape, gid

VARIANTS_PER_PAGE = 100
PRODUCTS_PER_PAGE = 100

CUSTOMER = """id firstName lastName note state updatedAt
    defaultEmailAddress { emailAddress } defaultPhoneNumber { phoneNumber }"""
CREATED = CREATION.select(CREATION.alias, "value")
PRODUCT = "title descriptionHtml vendor productType status"

CHANGED_PRODUCTS = search("products", "id updatedAt", "sortKey: UPDATED_AT", PRODUCTS_PER_PAGE)
DELETIONS = search("events", "createdAt ... on BasicEvent { subjectId }", "sortKey: CREATED_AT")
VARIANT_COUNT = "{ productVariantsCount { count } }"
VARIANT_COUNTS = Lookup("Product", "variantsCount { count }")
DEFINITION = """query($owner: MetafieldOwnerType!, $namespace: String, $key: String) {
    metafieldDefinitions(first: 1, ownerType: $owner, namespace: $namespace, key: $key) { nodes { type { name } } } }"""
START_BULK = """mutation($query: String!) {
    bulkOperationRunQuery(query: $query) { bulkOperation { id } userErrors { message } } }"""
BULK = "query($id: ID!) { bulkOperation(id: $id) { status errorCode url } }"
SHOP = "{ shop { id } }"  # it needs no scope, and costs one point
SCOPES = "{ currentAppInstallation { accessScopes { handle } } }"
WITH_SERVICES = "includeLegacy: true"  # also the locations of fulfillment services
LOCATIONS = listing("locations", "id name isFulfillmentService", WITH_SERVICES)
LOCATION_IDS = listing("locations", "id", WITH_SERVICES)  # which read_inventory allows; the rest needs read_locations
SUBSCRIPTIONS = listing("webhookSubscriptions", "id topic uri")


class VariantQueries:
    def __init__(self, shape: VariantShape) -> None:
        self.shape = shape
        names = ", ".join(f'"{name}"' for name in QUANTITIES)
        level = f"updatedAt quantities(names: [{names}]) {{ name quantity }}"
        levels = " ".join(  # with inline ids, because a bulk query has no variables
            f'at{id}: inventoryLevel(locationId: "{gid("Location", id)}") {{ {level} }}' for id in shape.locations
        )
        self.items = Lookup("InventoryItem", f"id tracked {levels}")
        stock = f"{'' if shape.location else 'inventoryQuantity'} inventoryItem {{ {self.items.fields} }}"
        product = f"product {{ id {PRODUCT} handle tags updatedAt {metafields.selection(shape.product_metafields)} }}"
        own = f"id sku title price compareAtPrice barcode updatedAt {metafields.selection(shape.variant_metafields)}"
        self.by_id = Lookup("ProductVariant", f"{own} {CREATED} {stock} {product} {shape.further_fields}")
        self.search = search("productVariants", self.by_id.fields, most=VARIANTS_PER_PAGE)
        self.bulk = f"{{ productVariants {{ edges {{ node {{ {self.by_id.fields} }} }} }} }}"


class CustomerQueries:
    def __init__(self, names: list[metafields.Name]) -> None:
        self.by_id = Lookup("Customer", f"{CUSTOMER} {metafields.selection(names)}")
        self.search = search("customers", self.by_id.fields, most=200)
        self.by_contact = f"""query($contact: CustomerIdentifierInput!) {{
            customerByIdentifier(identifier: $contact) {{ {self.by_id.fields} }} }}"""
