"""Expressions by which a request can check that the catalog is as the hub has read it."""

# A migration rewrites some of these rows of the catalog.
STAMPS = """ARRAY(SELECT concat_ws(' ', id, (SELECT xmin FROM pg_class WHERE oid = id),
(SELECT sum(xmin::text::int8) FROM pg_attribute WHERE attrelid = id),
(SELECT sum(xmin::text::int8) FROM pg_index WHERE indrelid = id),
(SELECT sum(xmin::text::int8) FROM pg_trigger WHERE tgrelid = id))
FROM unnest({names}) name, to_regclass(name) id)"""
