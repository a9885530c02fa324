"""`[shop.own.NAME]`: a table of the ERP that takes the place of one of `[shop]`.

It replaces the database's flow for that table.  The entities keep all their fields, so that the shops also share the
values for which the ERP has no column.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from crdtsync.hub.commerce.preset import derived_values
from crdtsync.hub.commerce.preset.tables import AMOUNT, PRICE, TABLES, Table
from crdtsync.hub.spec import Findings

Keys = dict[str, Any]
Own = Mapping[str, Keys]  # by the name of the section

OPEN = "?"  # what `hub init` writes where a person has to decide
MAIN = ("products", "customers", "orders", "order_lines")
DETAILS = ("stock", "prices", "texts")  # further tables that have a row for each product
SETTINGS: dict[str, type] = {"codes": dict, "defaults": dict, "only": dict, "creates": bool, "cents": bool}
NEEDED = {
    "products": ("sku",),
    "customers": ("id", "email"),
    "orders": ("id",),
    "order_lines": ("order_id",),
}
# A value that holds the id of a row, with the section of that row's table.
REFERENCES = {"customer_id": "customers", "order_id": "orders", "product": "products"}
# By usual table.  ERPs have 0 for a price that is not set, and a shop would give such a product away.
NULL_CODES: dict[str, Keys] = {"products": {"price": {"": 0}, "sale_price": {"": 0}}}
DECIMAL: Keys = {"type": "decimal"}
DERIVED: dict[str, Keys] = {  # the fields that `derived_values` adds
    "customers": {"name": {}},
    "orders": {"reference": {}, "email": {}, "net_total": DECIMAL, "gross_shipping": DECIMAL},
    "order_lines": {"product": {}, "position": {"type": "integer"}}
    | dict.fromkeys(("gross_price", "gross_subtotal", "gross_total"), DECIMAL),
}
LINE_KEYS = ("position", "product", "sku")  # in a table without ids, the first of these tells an order's lines apart
TRANSFORMS = {"customers": "of_customer", "orders": "of_order", "order_lines": "of_line"}


def usual_table(name: str) -> str:
    return "products" if name in DETAILS else name


def replaced(own: Own) -> set[str]:
    """The tables that the hub does not create.  Shipments and refunds need a table in which the lines have ids."""
    return {name for name, keys in own.items() if name != "order_lines" or keys.get("id")}


def values_of(name: str, tables: Mapping[str, Table]) -> list[str]:
    """The values for which a section can name a column."""
    further = ["product"] if name in DETAILS else DERIVED.get(name, ["id"])
    return [*tables[usual_table(name)].columns, *further]


def is_amount(name: str, value: str) -> bool:
    return (
        TABLES[usual_table(name)].columns.get(value) in (AMOUNT, PRICE) or DERIVED.get(name, {}).get(value) == DECIMAL
    )


def _columns(keys: Keys) -> dict[str, str]:
    return {value: column for value, column in keys.items() if value != "table" and value not in SETTINGS}


def open_points(keys: Keys, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    for name, value in keys.items():
        if isinstance(value, dict):
            yield from open_points(value, (*path, name))
        elif value == OPEN:
            yield (*path, name)


def mistakes(own: Own, tables: Mapping[str, Table]) -> Findings:
    """`tables` are those of the section's parts."""
    if points := list(open_points(dict(own))):
        names = ", ".join(".".join(point) for point in points)
        yield ("own", *points[0]), f'Replace each "{OPEN}" under [shop.own], as its comment says. Still open: {names}.'
    for name, keys in own.items():
        if name not in (*MAIN, *DETAILS):
            yield ("own", name), f"There is no [shop.own.{name}]. The sections are {', '.join((*MAIN, *DETAILS))}."
        elif usual_table(name) not in tables:
            yield ("own", name), f'Add "{TABLES[usual_table(name)].part}" to `parts`, or remove [shop.own.{name}].'
        else:
            found = list(_misspellings(name, keys, tables)) or _gaps(name, keys, own)
            yield from ((("own", name, *path), message) for path, message in found)
    used = Counter(value for name in ("products", *DETAILS) for value in _columns(own.get(name, {})))
    for value in (value for value, count in used.items() if count > 1 and value not in ("sku", "product")):
        yield ("own",), f"Two tables have a column for a product's {value}. Keep one."


def _misspellings(name: str, keys: Keys, tables: Mapping[str, Table]) -> Findings:
    values = values_of(name, tables)
    for key, value in keys.items():
        if key not in (*values, *SETTINGS, "table"):
            yield (key,), f"{name} have no value {key!r} with these `parts`. They have {', '.join(values)}."
        elif not isinstance(value, kind := SETTINGS.get(key, str)):
            wanted = {str: "a name in quotes", dict: "a table", bool: "true or false"}[kind]
            yield (key,), f"`{key}` must be {wanted}."
        elif value == "":
            is_needed = key in ("table", *NEEDED.get(name, ()))
            choice = "" if is_needed else ", or remove the line if the hub is to leave this value out"
            yield (key,), f"`{key}` is empty. Give it the name that the database has{choice}."


def _gaps(name: str, keys: Keys, own: Own) -> Findings:
    columns = _columns(keys)
    for key in (key for key in ("table", *NEEDED.get(name, ())) if not keys.get(key)):
        yield (), f"[shop.own.{name}] needs `{key}`. Add it, or remove the section to have the hub create a table."
    if name in DETAILS and ("products" not in own or len(columns.keys() & {"sku", "product"}) != 1 or len(columns) < 2):
        yield (), f"[shop.own.{name}] needs [shop.own.products], one of `product` and `sku`, and a further value."
    if name == "order_lines" and columns.keys().isdisjoint(("id", *LINE_KEYS)):
        yield (), f"[shop.own.{name}] needs `id`, or else one of {', '.join(LINE_KEYS)}."
    for value in columns.keys() & REFERENCES.keys():
        if not own.get(REFERENCES[value], {}).get("id"):
            yield (
                (value,),
                f"`{value}` holds the `id` of [shop.own.{REFERENCES[value]}]. Add that, or remove `{value}`.",
            )
    mapped = [column for value, column in columns.items() if (name, value) != ("products", "id")]
    for column in (column for column, count in Counter(mapped).items() if count > 1):
        yield (), f"Two values have the column {column}. Keep one."
    for value, codes in keys.get("codes", {}).items():
        if value not in columns or not isinstance(codes, dict):
            yield ("codes", value), f"`codes.{value}` needs a column for {value}, and a table such as {{ open = 1 }}."


def adopt(entities: Keys, flows: list[Keys], own: Own, database: str, named: Mapping[str, str]) -> None:
    """Change the entities and flows of `[shop]`.  `named` has the entities' names in the file, by the usual ones."""
    for name, keys in own.items():
        entity = named[TABLES[usual_table(name)].entity]
        fields = entities[entity]["fields"]
        flow = {"system": database, "entity": entity, "direction": "both", **_flow(name, keys, own)}
        if name in DETAILS:
            flows.append(flow | {"deletes": False})
        elif name not in replaced(own):
            entities[f"{entity}_row"] = _rows_of_lines(entity, keys, flow, named["order"])
            next(each for each in flows if each["entity"] == entity)["read_only"] = list(DERIVED[name])
            flows.append(flow | {"entity": f"{entity}_row", "direction": "out"})
        else:
            flows[next(place for place, each in enumerate(flows) if each["entity"] == entity)] = flow
        for value in keys.get("codes", ()):  # a code without a meaning is passed on as a text
            fields[value] = fields.get(value, {}) | {"type": "string"}
        if not _columns(keys).keys().isdisjoint(DERIVED.get(name, ())):
            fields |= {value: dict(field) for value, field in DERIVED[name].items()}
            is_by_product = name == "order_lines" and _key(name, _columns(keys))[-1] == "product"
            transform = "of_line_by_product" if is_by_product else TRANSFORMS[name]
            for each in (each for each in flows if each["entity"] == entity and each["system"] != database):
                each["transform"] = f"{derived_values.__name__}:{transform}"


def _key(name: str, columns: Mapping[str, str]) -> list[str]:
    """The values that identify a row."""
    if usual_table(name) == "products":
        return ["product" if "product" in columns else "sku"]
    return ["id"] if "id" in columns else ["order_id", next(value for value in LINE_KEYS if value in columns)]


def _rows_of_lines(entity: str, keys: Keys, flow: Keys, order: str) -> Keys:
    """A derived entity, in which the lines that would have the same key are one."""
    key = _key("order_lines", _columns(keys))
    outputs = [f'"{value}"' for value in key]
    for value in flow["map"]:
        total = "sum" if value in ("quantity", "discount", "tax") or value.endswith("total") else "max"
        outputs.append(f'{total}("{value}") AS "{value}"')
    query = f'SELECT {", ".join(outputs)} FROM "{entity}" GROUP BY 1, 2'
    return {"sql": query, "key": key, "foreign_keys": {keys["order_id"]: order}}


def _flow(name: str, keys: Keys, own: Own) -> Keys:
    columns, lookups = _columns(keys), {}
    if "product" in columns:
        products = own["products"]
        lookup = {"table": products["table"], "id": products["id"], "value": products["sku"]}
        lookups[columns["product"]] = lookup | {"optional": "sku" in columns}  # the line still says what was sold
    key = _key(name, columns)
    paths = [_path(columns[value]) for value in key]
    codes = NULL_CODES.get(usual_table(name), {}) | keys.get("codes", {})
    adapt = {
        "codes": {columns[value]: each for value, each in codes.items() if value in columns},
        "lookups": lookups,
        "cents": [column for value, column in columns.items() if keys.get("cents") and is_amount(name, value)],
        "defaults": keys.get("defaults", {}),
        "only": keys.get("only", {}),
    }
    return {
        "resource": keys["table"],
        "key": paths if paths[1:] else paths[0],
        "map": {value: _path(column) for value, column in columns.items() if value not in (*key, "id")},
        "creates": keys.get("creates", True),
        "adapt": adapt,
    } | ({"counts": "differences"} if "stock" in columns else {})


def _path(column: str) -> str:
    return column if column.isascii() and column.isidentifier() else json.dumps(column, ensure_ascii=False)
