"""The part of the Admin API's schema that the stand-in implements."""

from __future__ import annotations

import gzip
import json
from functools import cache
from pathlib import Path

from graphql import GraphQLSchema, build_client_schema, build_schema

VERSION = "2026-10"

SUBSET = """
schema { query: QueryRoot, mutation: Mutation }
directive @idempotent(key: String!) on FIELD
scalar DateTime
scalar Decimal
scalar HTML
scalar Money
scalar URL
interface Node { id: ID! }
type PageInfo { hasNextPage: Boolean!, endCursor: String }
type Count { count: Int! }

type QueryRoot {
  nodes(ids: [ID!]!): [Node]!
  products(first: Int, after: String, query: String, sortKey: ProductSortKeys = ID): ProductConnection!
  productByIdentifier(identifier: ProductIdentifierInput!): Product
  productVariants(first: Int, after: String, query: String): ProductVariantConnection!
  productVariantsCount: Count
  order(id: ID!): Order
  orders(first: Int, after: String, query: String, sortKey: OrderSortKeys = PROCESSED_AT): OrderConnection!
  refund(id: ID!): Refund
  customers(first: Int, after: String, query: String): CustomerConnection!
  events(first: Int, after: String, query: String, sortKey: EventSortKeys = ID): EventConnection
  locations(first: Int, after: String): LocationConnection!
  bulkOperation(id: ID!): BulkOperation
  currentAppInstallation: AppInstallation!
  webhookSubscriptions(first: Int, after: String): WebhookSubscriptionConnection!
}

type Mutation {
  productSet(input: ProductSetInput!): ProductSetPayload
  productUpdate(product: ProductUpdateInput): ProductUpdatePayload
  productDelete(input: ProductDeleteInput!): ProductDeletePayload
  productVariantsBulkUpdate(productId: ID!, variants: [ProductVariantsBulkInput!]!): ProductVariantsBulkUpdatePayload
  productVariantsBulkDelete(productId: ID!, variantsIds: [ID!]!): ProductVariantsBulkDeletePayload
  tagsAdd(id: ID!, tags: [String!]!): TagsAddPayload
  tagsRemove(id: ID!, tags: [String!]!): TagsRemovePayload
  inventorySetQuantities(input: InventorySetQuantitiesInput!): InventorySetQuantitiesPayload
  bulkOperationRunQuery(query: String!): BulkOperationRunQueryPayload
}

enum ProductStatus { ACTIVE ARCHIVED DRAFT UNLISTED }
enum ProductSortKeys { ID UPDATED_AT }
type Product implements Node {
  id: ID!, title: String!, descriptionHtml: HTML!, handle: String!, vendor: String!, productType: String!
  status: ProductStatus!, tags: [String!]!, updatedAt: DateTime!, variantsCount: Count
  variants(first: Int, after: String): ProductVariantConnection!
}
type ProductVariant implements Node {
  id: ID!, sku: String, title: String!, price: Money!, compareAtPrice: Money, barcode: String, updatedAt: DateTime!
  inventoryQuantity: Int, inventoryItem: InventoryItem!, product: Product!
}
type InventoryItem { id: ID!, tracked: Boolean!, inventoryLevel(locationId: ID!): InventoryLevel }
type InventoryLevel { updatedAt: DateTime!, quantities(names: [String!]!): [InventoryQuantity!]! }
type InventoryQuantity { name: String!, quantity: Int! }
type Location { id: ID!, name: String! }

enum OrderSortKeys { ID PROCESSED_AT UPDATED_AT }
enum OrderDisplayFinancialStatus { PAID PARTIALLY_REFUNDED REFUNDED }
enum RefundLineItemRestockType { CANCEL NO_RESTOCK RETURN }
enum CurrencyCode { USD }
type MoneyV2 { amount: Decimal! }
type MoneyBag { shopMoney: MoneyV2! }
type Order implements Node {
  id: ID!, name: String!, createdAt: DateTime!, updatedAt: DateTime!, cancelledAt: DateTime, test: Boolean!
  email: String, note: String, tags: [String!]!, customer: Customer, currencyCode: CurrencyCode!
  totalPriceSet: MoneyBag!, displayFinancialStatus: OrderDisplayFinancialStatus, refunds: [Refund!]!
  lineItems(first: Int, after: String): LineItemConnection!
}
type LineItem {
  id: ID!, sku: String, title: String!, quantity: Int!, currentQuantity: Int!, originalUnitPriceSet: MoneyBag!
}
type Refund implements Node { id: ID!, refundLineItems(first: Int, after: String): RefundLineItemConnection! }
type RefundLineItem { quantity: Int!, restockType: RefundLineItemRestockType!, lineItem: LineItem! }

enum CustomerState { ENABLED }
type CustomerEmailAddress { emailAddress: String! }
type CustomerPhoneNumber { phoneNumber: String! }
type Customer implements Node {
  id: ID!, firstName: String, lastName: String, note: String, state: CustomerState!, updatedAt: DateTime!
  defaultEmailAddress: CustomerEmailAddress, defaultPhoneNumber: CustomerPhoneNumber
}

enum EventSortKeys { CREATED_AT ID }
interface Event { createdAt: DateTime! }
type BasicEvent implements Event { createdAt: DateTime!, action: String!, subjectId: ID! }

enum BulkOperationStatus { COMPLETED FAILED RUNNING }
enum BulkOperationErrorCode { TIMEOUT }
type BulkOperation { id: ID!, status: BulkOperationStatus!, errorCode: BulkOperationErrorCode, url: URL }
type AccessScope { handle: String! }
type AppInstallation { accessScopes: [AccessScope!]! }
enum WebhookSubscriptionTopic {
  PRODUCTS_CREATE PRODUCTS_UPDATE PRODUCTS_DELETE INVENTORY_LEVELS_UPDATE ORDERS_CREATE ORDERS_UPDATED ORDERS_CANCELLED
  REFUNDS_CREATE CUSTOMERS_CREATE CUSTOMERS_UPDATE CUSTOMERS_DELETE
}
type WebhookSubscription { topic: WebhookSubscriptionTopic!, uri: String! }

type ProductConnection { nodes: [Product!]!, pageInfo: PageInfo! }
type ProductVariantEdge { node: ProductVariant! }
type ProductVariantConnection { nodes: [ProductVariant!]!, edges: [ProductVariantEdge!]!, pageInfo: PageInfo! }
type OrderConnection { nodes: [Order!]!, pageInfo: PageInfo! }
type LineItemConnection { nodes: [LineItem!]!, pageInfo: PageInfo! }
type RefundLineItemConnection { nodes: [RefundLineItem!]!, pageInfo: PageInfo! }
type CustomerConnection { nodes: [Customer!]!, pageInfo: PageInfo! }
type EventConnection { nodes: [Event!]!, pageInfo: PageInfo! }
type LocationConnection { nodes: [Location!]!, pageInfo: PageInfo! }
type WebhookSubscriptionConnection { nodes: [WebhookSubscription!]!, pageInfo: PageInfo! }

input ProductIdentifierInput { handle: String }
input ProductDeleteInput { id: ID! }
input ProductUpdateInput {
  id: ID, title: String, descriptionHtml: String, vendor: String, productType: String, status: ProductStatus
}
input ProductSetInput {
  title: String, descriptionHtml: String, vendor: String, productType: String, status: ProductStatus, handle: String
  tags: [String!], productOptions: [OptionSetInput!], variants: [ProductVariantSetInput!]
}
input OptionSetInput { name: String, values: [OptionValueSetInput!] }
input OptionValueSetInput { name: String }
input VariantOptionValueInput { optionName: String, name: String }
input InventoryItemInput { sku: String, tracked: Boolean }
input ProductSetInventoryInput { locationId: ID!, name: String!, quantity: Int! }
input ProductVariantSetInput {
  sku: String, price: Money, compareAtPrice: Money, barcode: String, optionValues: [VariantOptionValueInput!]!
  inventoryItem: InventoryItemInput, inventoryQuantities: [ProductSetInventoryInput!]
}
input ProductVariantsBulkInput {
  id: ID, price: Money, compareAtPrice: Money, barcode: String, inventoryItem: InventoryItemInput
}
input InventoryQuantityInput { inventoryItemId: ID!, locationId: ID!, quantity: Int!, changeFromQuantity: Int }
input InventorySetQuantitiesInput { name: String!, reason: String!, quantities: [InventoryQuantityInput!]! }

enum InventorySetQuantitiesUserErrorCode {
  CHANGE_FROM_QUANTITY_STALE IDEMPOTENCY_KEY_PARAMETER_MISMATCH INVALID_INVENTORY_ITEM INVALID_LOCATION INVALID_NAME
  INVALID_QUANTITY_NEGATIVE NO_DUPLICATE_INVENTORY_ITEM_ID_GROUP_ID_PAIR
}
type InventorySetQuantitiesUserError { field: [String!], message: String!, code: InventorySetQuantitiesUserErrorCode }
type UserError { field: [String!], message: String! }
type ProductSetUserError { field: [String!], message: String! }
type ProductVariantsBulkUpdateUserError { field: [String!], message: String! }
type ProductVariantsBulkDeleteUserError { field: [String!], message: String! }
type BulkOperationUserError { field: [String!], message: String! }
type ProductSetPayload { product: Product, userErrors: [ProductSetUserError!]! }
type ProductUpdatePayload { product: Product, userErrors: [UserError!]! }
type ProductDeletePayload { userErrors: [UserError!]! }
type ProductVariantsBulkUpdatePayload {
  productVariants: [ProductVariant!], userErrors: [ProductVariantsBulkUpdateUserError!]!
}
type ProductVariantsBulkDeletePayload { userErrors: [ProductVariantsBulkDeleteUserError!]! }
type TagsAddPayload { userErrors: [UserError!]! }
type TagsRemovePayload { userErrors: [UserError!]! }
type InventorySetQuantitiesPayload { userErrors: [InventorySetQuantitiesUserError!]! }
type BulkOperationRunQueryPayload { bulkOperation: BulkOperation, userErrors: [BulkOperationUserError!]! }
"""


@cache
def subset() -> GraphQLSchema:
    return build_schema(SUBSET)


@cache
def introspected(path: Path) -> GraphQLSchema:
    """The schema in the result of an introspection query: a JSON file, which may be gzipped."""
    content = path.read_bytes()
    document = json.loads(gzip.decompress(content) if path.suffix == ".gz" else content)
    # Shopify's schema breaks some of graphql-core's rules for schemas, which do not affect queries.
    return build_client_schema(document.get("data", document), assume_valid=True)
