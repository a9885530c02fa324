"""Writes variants: their fields, stock levels, metafields and SKUs."""
