"""Resolvers of the stand-in's mutations, under their GraphQL names.  Each one applies completely or not at all."""

from __future__ import annotations

from crdtsync.testing.shopify.paging import Node


def refused(message: str, *field: object, code: str | None = None) -> Node:
    return {"userErrors": [{"message": message, "field": [str(part) for part in field] or None, "code": code}]}
