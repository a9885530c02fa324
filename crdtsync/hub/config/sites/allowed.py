"""Lists the keys of a hub file that a node takes from the store.  None names code, a path, an address or a secret.

A key that is not listed stays on its machine, and so does any value with an environment variable.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.hub.config.additions import Document
from crdtsync.hub.config.file import VARIABLE
from crdtsync.hub.spec import POLICIES, Addition, Keys

DATABASE_TYPES = ("postgres", "mysql", "mariadb", "sqlite")
OTHER_TYPE = "http"  # stands for every other kind of system, whose flows are not shared
ANY_NAME = "*"
DATA = None  # the rule for a value that is only data.  A tuple has a value's choices, and a dict a table's keys


def _data(names: str) -> dict[str, Any]:
    return dict.fromkeys(names.split(), DATA)


HUB = _data("inbox_max quarantine_max failover_after retention sites")
SYSTEM = {"type": (*DATABASE_TYPES, OTHER_TYPE)} | _data(
    "nodes quorum poll_interval region guard_triggers triggers ids overtake subset"
)
FIELD = {"merge": POLICIES} | _data(
    "type order review_above min references pii priority deadline locations placeholder nullable start"
)
ENTITY = {"fields": {ANY_NAME: FIELD}} | _data(
    "rules foreign_keys ids match resource key ask_above consent regions key_clash writer"
)
FLOW = _data(
    "system entity direction name resource key map where counts read_only write_only creates deletes backfill pii "
    "dry_run tier every fallback batch_size rate attempts backoff backoff_max breaker_failures breaker_pause verify "
    "verify_every repair deletes_max explicit_deletes_max explicit_deletes_share latency_max table_like all_columns "
    "atomic reload_wait existing schema purpose schedule time_zone follow_renames follow_drops may_differ "
    "except new_tables known_tables"
)
FILE = {"hub": HUB, "systems": {ANY_NAME: SYSTEM}, "entities": {ANY_NAME: ENTITY}, "flows": [FLOW]}


def forbidden(value: Any, rule: Any = FILE, keys: Keys = ()) -> Iterator[Keys]:
    """Yield the path of each key that a rule does not allow."""
    if isinstance(rule, dict) and isinstance(value, dict):
        for key, item in value.items():
            yield from forbidden(item, rule.get(key, rule.get(ANY_NAME, ())), (*keys, key))
    elif isinstance(rule, list) and isinstance(value, list):
        for index, item in enumerate(value):
            yield from forbidden(item, rule[0], (*keys, index))
    elif not (_is_data(value) if rule is DATA else isinstance(rule, tuple) and value in rule):
        yield keys


def forbidden_in(addition: Addition) -> Iterator[Keys]:
    """Yield the same for what a hub has added to its file."""
    return forbidden({"entities": {addition.entity: addition.keys}, "flows": list(addition.flows.values())})


def strip(document: Document) -> list[Keys]:
    """Delete the forbidden keys of a valid file's document, and return their paths."""
    found = list(forbidden(document))
    for *parents, last in found:
        table: Any = document
        for key in parents:
            table = table[key]
        del table[last]
    return found


def _is_data(value: Any) -> bool:
    if isinstance(value, dict | list):
        return all(map(_is_data, value.values() if isinstance(value, dict) else value))
    if isinstance(value, str):
        return all(is_escaped for is_escaped, _, _ in VARIABLE.findall(value))
    return isinstance(value, int | float)
