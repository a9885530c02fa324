"""The part of the Admin API's schema for options, images, collections and sales channels."""

CATALOGUE = """
extend type QueryRoot {
  collections(first: Int, after: String, query: String, sortKey: CollectionSortKeys = ID): CollectionConnection!
  collectionByIdentifier(identifier: CollectionIdentifierInput!): Collection
  publications(first: Int, after: String, catalogType: CatalogType): PublicationConnection!
}
extend type Mutation {
  productSet(input: ProductSetInput!, identifier: ProductSetIdentifiers): ProductSetPayload
  productOptionsCreate(productId: ID!, options: [OptionCreateInput!]!): ProductOptionsCreatePayload
  productOptionsDelete(
    productId: ID!, options: [ID!]!, strategy: ProductOptionDeleteStrategy = DEFAULT
  ): ProductOptionsDeletePayload
  collectionCreate(collection: CollectionCreateInput): CollectionCreatePayload
  metafieldDefinitionCreate(definition: MetafieldDefinitionInput!): MetafieldDefinitionCreatePayload
  publishablePublish(id: ID!, input: [PublicationInput!]!): PublishablePublishPayload
  publishableUnpublish(id: ID!, input: [PublicationInput!]!): PublishableUnpublishPayload
}

extend type Product {
  options: [ProductOption!]!, hasOnlyDefaultVariant: Boolean!, publishedAt: DateTime
  media(first: Int, after: String): MediaConnection!
  collections(first: Int, after: String): CollectionConnection!
}
extend type ProductVariant {
  media(first: Int, after: String): MediaConnection!, publishedOnPublication(publicationId: ID!): Boolean!
}
type ProductOption { id: ID!, name: String!, linkedMetafield: LinkedMetafield, optionValues: [ProductOptionValue!]! }
type ProductOptionValue { id: ID!, name: String! }
type LinkedMetafield { key: String }
extend enum ProductVariantsBulkCreateStrategy { REMOVE_STANDALONE_VARIANT }
enum ProductOptionDeleteStrategy { DEFAULT NON_DESTRUCTIVE }

enum MediaStatus { FAILED PROCESSING READY UPLOADED }
enum MediaContentType { IMAGE }
enum FileContentType { IMAGE }
interface Media { id: ID!, status: MediaStatus!, mediaContentType: MediaContentType!, mediaErrors: [MediaError!]! }
type MediaImage implements Media {
  id: ID!, status: MediaStatus!, mediaContentType: MediaContentType!, mediaErrors: [MediaError!]!, image: Image
}
type MediaError { message: String! }
type Image { url: URL! }

type Collection implements Node {
  id: ID!, title: String!, handle: String!, sources: [CollectionSource!]!, productsCount: Count, updatedAt: DateTime!
  products(first: Int, after: String): ProductConnection!
  metafield(namespace: String, key: String!): Metafield
}
enum CollectionSortKeys { ID UPDATED_AT }
interface CollectionSource { id: ID! }
type CollectionConditionsSource implements CollectionSource { id: ID!, inclusion: CollectionSourceInclusion! }
type CollectionSourceInclusion { conditions: [CollectionSourceInclusionCondition!]! }
interface CollectionSourceInclusionCondition { id: ID! }
type CollectionSourceInclusionConditionProductTag implements CollectionSourceInclusionCondition { id: ID! }

enum CatalogType { APP }
type Publication { id: ID!, channels(first: Int, after: String): ChannelConnection }
type Channel { app: App! }
type App { handle: String }

type MediaConnection { nodes: [Media!]!, pageInfo: PageInfo! }
type CollectionConnection { nodes: [Collection!]!, pageInfo: PageInfo! }
type PublicationConnection { nodes: [Publication!]!, pageInfo: PageInfo! }
type ChannelConnection { nodes: [Channel!]!, pageInfo: PageInfo! }

extend input ProductSetInput { files: [FileSetInput!], metafields: [MetafieldInput!] }
extend input ProductIdentifierInput { customId: UniqueMetafieldValueInput }
extend input ProductUpdateInput {
  handle: String, collectionsToJoin: [ID!], collectionsToLeave: [ID!], metafields: [MetafieldInput!]
}
extend input ProductVariantSetInput { metafields: [MetafieldInput!] }
extend input ProductVariantsBulkInput { mediaId: ID, metafields: [MetafieldInput!], published: Boolean }
extend input VariantOptionValueInput { id: ID }
input ProductSetIdentifiers { id: ID }
input FileSetInput { id: ID, originalSource: String, contentType: FileContentType }
input MetafieldInput { namespace: String, key: String, type: String, value: String }
input OptionCreateInput { name: String, values: [OptionValueCreateInput!] }
input OptionValueCreateInput { name: String }
input UniqueMetafieldValueInput { namespace: String, key: String!, value: String! }
input MetafieldDefinitionInput {
  name: String!, description: String, namespace: String, key: String!, ownerType: MetafieldOwnerType!, type: String!
}
input CollectionIdentifierInput { handle: String }
input CollectionCreateInput { title: String!, handle: String, metafields: [MetafieldInput!] }
input PublicationInput { publicationId: ID }

type ProductOptionsCreateUserError { field: [String!], message: String! }
type MetafieldDefinitionCreateUserError { field: [String!], message: String! }
type ProductOptionsDeleteUserError { field: [String!], message: String! }
type ProductOptionsCreatePayload { userErrors: [ProductOptionsCreateUserError!]! }
type MetafieldDefinitionCreatePayload { userErrors: [MetafieldDefinitionCreateUserError!]! }
type ProductOptionsDeletePayload { userErrors: [ProductOptionsDeleteUserError!]! }
type CollectionCreatePayload { collection: Collection, userErrors: [UserError!]! }
type PublishablePublishPayload { userErrors: [UserError!]! }
type PublishableUnpublishPayload { userErrors: [UserError!]! }
"""
