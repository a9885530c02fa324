"""Makes the hub file of an invited site from the part that the office shares and from the site's own settings."""

from __future__ import annotations

import os
import tomllib
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from crdtsync.errors import ConfigError
from crdtsync.hub.config.additions import Document
from crdtsync.hub.config.file import Loaded, parse_with_sites, parse_written, read_text
from crdtsync.hub.config.sites import allowed
from crdtsync.hub.config.sites.office import in_long_form
from crdtsync.hub.config.sites.text import text_of
from crdtsync.hub.spec import HubConfig, Sites
from crdtsync.hub.store.sites import SharedFile

NO_FILE = Path("the shared hub file")  # stands for the path in messages
NO_NODE = "(the office)"  # runs a system for which the shared part lists no other node
OWN_FILE = "Put it into a file of this site, and pass that to `crdtsync start` with --hub."


def own_file(name: str, given: Document, path: Path | None, secrets: Mapping[str, str]) -> HubConfig:
    """Return what a site knows without the store.  It has no flows.  Raises ConfigError.

    `given` has the bucket and the site's system, and `secrets` the variables in that.  The file at `path` adds keys.
    """
    document = _joined(_read(name, path) if path else {}, given)
    written = Loaded(text_of(document), {**os.environ, **secrets})
    written.load_again = partial(own_file, name, given, path, secrets)
    return parse_written(written, path or NO_FILE, Sites(None, [name], here=name, is_partial=True))


def _read(name: str, path: Path) -> Document:
    try:
        document = tomllib.loads(read_text(path, path, "Correct --hub, or leave it out."))
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise ConfigError(f"{path}: Not valid TOML: {error}.", changed="") from None
    for section, tables in document.items():
        is_valid = section in ("hub", "systems", "entities") and isinstance(tables, dict)
        is_valid = is_valid and (section == "hub" or all(isinstance(each, dict) for each in tables.values()))
        if not is_valid or (section == "systems" and set(tables) - {name}):
            raise ConfigError(
                f"{path}: The file of an invited site can have only [hub], [systems.{name}] and [entities.NAME].",
                hint=f"Correct `{section}`. Flows and other systems come from the office.",
                changed="",
            )
    return document


def with_shared_part(own: HubConfig, shared: SharedFile) -> HubConfig:
    """Return a site's whole file, without the additions.  Raises ConfigError."""
    assert own.written is not None
    for keys in allowed.forbidden(shared.document):
        raise refusal(keys)
    name, theirs, ours = own.site, shared.document, tomllib.loads(own.written.text)
    entities = ours.get("entities", {}).items()
    ours["entities"] = {entity: in_long_form(keys) for entity, keys in entities if entity in theirs["entities"]}
    document = _joined(theirs, ours)
    fields = (field for entity in document["entities"].values() for field in entity.get("fields", {}).values())
    if any(field.get("pii") for field in fields) and not (own.hub.pii_key or own.hub.pii_key_file):
        raise ConfigError("The office has personal data, and does not share `hub.pii_key`.", hint=OWN_FILE, changed="")
    text = text_of(document)
    if (config := own.whole_files.get(key := repr((text, shared.sites, shared.is_partial)))) is None:
        config = parse_with_sites(text, Sites(own, shared.sites, name, shared.is_partial))
        own.whole_files.clear()
        own.whole_files[key] = config
    # RULE: a site runs its own system and no other, whatever the store says.
    for system in config.systems.values():
        if system.name != name:
            system.nodes = [node for node in system.nodes if node not in own.systems[name].nodes] or [NO_NODE]
    used = {flow.entity for flow in config.flows_of(name)}
    for path in shared.withheld:
        if path[1] in used and not _has(document, path):
            text = f"The office does not share `{'.'.join(path)}`, since that names code, a file or a variable."
            raise ConfigError(text, hint=OWN_FILE, changed="")
    return config


def refusal(keys: tuple[str | int, ...]) -> ConfigError:
    """Return the error for a key that a node does not take from the store."""
    return ConfigError(
        f"The hub's state gives the file the key `{'.'.join(map(str, keys))}`, which this node takes only from its "
        "own files.",
        hint="If the office has a later release, upgrade this node. Otherwise find out who has changed the state.",
        changed="",
    )


def _joined(under: Any, over: Any) -> Any:
    if not (isinstance(under, dict) and isinstance(over, dict)):
        return over
    return under | {key: _joined(under.get(key), value) for key, value in over.items()}


def _has(table: Any, path: list[str]) -> bool:
    return not path or (isinstance(table, dict) and path[0] in table and _has(table[path[0]], path[1:]))
