"""The shortest hub file for a setting on SQLite: systems and flows, and what only a user can say."""

from tests.hub.cases.dimensions import MIGRATIONS, OFFICE


def file_by_hand(setting, folder, sites):
    entities = {"items": {}} | ({"parts": {}} if setting.has_children else {})
    if setting.key == "local":
        entities = {name: {"ids": "local"} for name in entities}
        entities.get("parts", {})["foreign_keys"] = {"item": "items"}  # the hub holds the table until it is listed
    if setting.key == "keyless":
        entities["items"]["key"] = "*"
    if setting.extra == "counter":
        entities["items"]["fields"] = {"quantity": "sum"}
    if setting.extra == "trigger":
        entities["audit"] = {"ids": "local"}
    others = [site.name for site in sites if site.name != OFFICE]
    return {
        "systems": {site.name: {"type": "sqlite", "path": str(folder / f"{site.name}.db")} for site in sites},
        "entities": {name: {"resource": name, **keys} for name, keys in entities.items()},
        "flows": [
            {"system": OFFICE, "entity": "*", "direction": "both"},
            {"system": others, "entity": "*", "direction": "both", **_for_the_schema(setting)},
        ],
    }


def _for_the_schema(setting):
    """The other databases are empty at first, and only the office has the triggers and runs the migrations."""
    keys = {"table_like": OFFICE}
    if setting.extra == "trigger" or setting.incident in MIGRATIONS:
        keys["schema"] = "whole"
    if setting.incident in MIGRATIONS:
        keys |= {"follow_renames": True, "follow_drops": True}
    return keys
