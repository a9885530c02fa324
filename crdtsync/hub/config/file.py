"""Reads a hub file.  Every error names the file and the line."""

from __future__ import annotations

import difflib
import os
import re
import sys
import tomllib
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Any, Literal, TypeVar, get_args, get_origin
from urllib.parse import unquote

import msgspec

from crdtsync.errors import ConfigError
from crdtsync.hub.config import elsewhere, implied, keyless, sagas, shorthands, stock
from crdtsync.hub.config.additions import merge
from crdtsync.hub.config.checks import problems
from crdtsync.hub.config.extension import file_extension_of
from crdtsync.hub.config.flow_groups import DATABASES, EVERY_ENTITY, default_name, expand_flows
from crdtsync.hub.config.ids import match_fields
from crdtsync.hub.config.toml_lines import deepest_line, key_lines, string_lines
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import (
    LATER_KEYS,
    Addition,
    Entity,
    Field,
    Flow,
    Group,
    HubConfig,
    Keys,
    LooseKey,
    Saga,
    Settings,
    Sites,
    Step,
    System,
    Table,
    Written,
)
from crdtsync.support import utf8

T = TypeVar("T", bound=Table)

VARIABLE = re.compile(r"\$(\$?)\{(\w+)(?::-([^}]*))?\}")
SECRET_KEY = re.compile(r"secret|password|token|key|authorization", re.IGNORECASE)
PASSWORD = re.compile(r"://[^/:@\s]*:([^@\s]+)@|password\s*=\s*(?:'([^']+)'|([^\s&]+))")
# Attributes of a system or a flow that are no keys.
FILLED_IN = (
    "settings",
    "options",
    "fields",
    "foreign_keys",
    "keeps_json_text",
    "keeps_interval_text",
    "is_model",
    "expects_listed",
    "reads_files",
    "has_local_ids",
    "match_fields",
    "own_keys",
    "first_names",
    "renamed",
    "withheld",
    "cleared",
    "restriction",
    "is_saga",
    "starts_sagas",
    "takes_column_types",
    "merges_equal_keys",
)
REMOVED: dict[Keys, str] = {
    ("hub", "retention", "dead_letters"): (
        "Dead letters no longer expire, since their changes would be lost. Remove `dead_letters`, and drop the letters "
        "that you do not need with `crdtsync hub dlq drop`."
    )
}
DEPTH_MAX = 100  # of tables and lists
DECLARED_TWICE = "Merge the two sections. If a block was added twice, delete the second copy, with any [[flows]] in it."
TOO_DEEP = (
    f"Tables or lists are nested more than {DEPTH_MAX} deep. Remove the brackets or dotted keys that are too many."
)
UNSET_VARIABLE = "is empty or not set. Export it."
SECRET_LENGTH_MIN = 4  # redacting anything shorter would garble messages


class Loaded(Written):
    """A text that was read from a file, and can be read again."""

    load_again: Callable[[], HubConfig]


def load(path: str | os.PathLike[str], environment: Mapping[str, str] | None = None) -> HubConfig:
    """Read and validate a hub file, and return a `HubConfig`.

    With `environment`, each `${NAME}` in the file is looked up there instead of in `os.environ`. Raises ConfigError,
    with the file and line.
    """
    return _load(Path(path).absolute(), Path(path), environment, "`crdtsync hub init` writes a starter file.")


def load_again(config: HubConfig) -> HubConfig:
    """Return a file that `load` has read, as it is now.  Raises ConfigError."""
    assert isinstance(config.written, Loaded)
    return config.written.load_again()


def _load(file: Path, path: Path, environment: Mapping[str, str] | None, if_unreadable: str) -> HubConfig:
    loaded = Loaded(read_text(file, path, if_unreadable), dict(os.environ) if environment is None else environment)
    advice = "The hub reads only the file that it was started with."
    loaded.load_again = partial(_load, file, path, environment, advice)
    return parse_written(loaded, path)


def read_text(file: Path, path: Path, if_unreadable: str) -> str:
    """Raises ConfigError, whose message names the `file` as `path`."""
    try:
        return utf8.decode(file.read_bytes())
    except OSError as error:
        raise _error(f"Cannot read {path}: {error.strerror}. {if_unreadable}") from None
    except ValueError as error:
        raise _error(f"{path}: {error}.") from None


def parse(text: str, path: Path = Path("hub.toml"), environment: Mapping[str, str] | None = None) -> HubConfig:
    """Validate the text of a hub file as if it were at `path`.  Raises ConfigError."""
    return parse_written(Written(text, dict(os.environ) if environment is None else environment), path)


def parse_with_sites(text: str, sites: Sites) -> HubConfig:
    """Validate a text that was made from a node's own file and from the store.  Raises ConfigError."""
    assert sites.own is not None and sites.own.written is not None
    return parse_written(Written(text, sites.own.written.environment), sites.own.path, sites)


def read_again(config: HubConfig, additions: Sequence[Addition]) -> HubConfig:
    """A file that has been read, with what the hub adds to it.  Raises ConfigError."""
    assert config.written is not None
    extended = parse_written(config.written, config.path, config.sites, additions)
    extended.hub, extended.systems = config.hub, config.systems  # which a program may have changed
    extended.additions, extended.original = list(additions), config
    return extended


def parse_written(
    written: Written, path: Path, sites: Sites | None = None, additions: Sequence[Addition] = ()
) -> HubConfig:
    """Raises ConfigError."""
    text = written.text
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        line = re.search(r"at line (\d+)", str(error))
        place = f"{path}:{line[1] if line else len(text.splitlines())}"
        remedy = f" {DECLARED_TWICE}" if re.match("Cannot declare .* twice", str(error)) else ""
        raise _error(f"{place}: Not valid TOML: {error}.{remedy}") from None
    except RecursionError:
        raise _error(f"{path}:{deepest_line(text)}: {TOO_DEEP}") from None
    config = HubConfig(Settings(), {}, {}, [], path, _lines_of(text, sites), written=written, sites=sites)
    if ":" in text and str(config.folder) not in sys.path:
        sys.path.append(str(config.folder))  # for "module:function"; last, so that it hides no installed module
    if additions:
        merge(document, additions)
    _Reader(config, text, written.environment).read(document)
    if found := [f"{config.where(*keys)}: {message}" for keys, message in problems(config)]:
        raise _error(config.redact("\n".join(found)))
    return config


def _lines_of(text: str, sites: Sites | None) -> dict[Keys, int]:
    """Return the lines of the keys that a person has written, which at the office are the first."""
    if sites is None:
        return key_lines(text)
    return key_lines(sites.own.written.text) if sites.own and sites.own.written and not sites.here else {}


def _error(message: str) -> ConfigError:
    return ConfigError(message, changed="")


def _decode(kind: type, value: Any) -> Any:
    if kind is Seconds:
        return Seconds.parse(value)
    raise NotImplementedError(kind)  # how a hook declines a type, for msgspec


class _Reader:
    """Fills a HubConfig from a parsed document."""

    def __init__(self, config: HubConfig, text: str, environment: Mapping[str, str]) -> None:
        self.config, self.text, self.environment = config, text, environment
        self.connectors: dict[str, type[Connector]] = {}
        self.unset: dict[str, str] = {}  # by system, the error about the first variable that its settings lack

    def fail(self, keys: Keys, message: str) -> ConfigError:
        return _error(self.config.redact(f"{self.config.where(*keys)}: {message}"))

    def read(self, document: dict[str, Any]) -> None:
        config = self.config
        document = self.expand(document, ())
        self.refuse_unknown(
            document, (), ["hub", "entities", "systems", "flows", "sagas", *file_extension_of(config).shorthands]
        )
        config.hub = self.convert(document.get("hub", {}), Settings, ("hub",))
        document["entities"] = self.table(document.get("entities", {}), ("entities",))
        for name, table in self.table(document.get("systems", {}), ("systems",)).items():
            config.systems[name] = self.system(name, table)
        if not isinstance(document.setdefault("flows", []), list):
            raise self.fail(("flows",), "Write each flow under its own [[flows]], with double brackets.")
        self.spell_out(document)
        for name, table in document["entities"].items():
            config.entities[name] = self.entity(name, table)
        for name, table in self.table(document.get("sagas", {}), ("sagas",)).items():
            config.sagas[name] = self.saga(name, table)
            sagas.add_entity(config, name)
        self.extend_amended_maps()
        flows = document["flows"]
        groups = {index: group for index, table in enumerate(flows) if (group := self.group(index, table))}
        tables = expand_flows(config, flows, groups)
        config.flows = [self.flow(index, table) for index, table in enumerate(tables)]
        _name_flows(config.flows)
        stated = (flow for flow, table in zip(config.flows, tables, strict=True) if "all_columns" in table)
        implied.take_all_columns(config, {flow.name for flow in stated})
        implied.watch_clashes(config, document["entities"])
        implied.take_column_types(config)
        for name in config.sagas:
            sagas.add_flows(config, name)
        implied.choose_starts(config)
        implied.compare_two_way_flows(config)
        copied_whole = {flow.entity for flow in config.flows if flow.schema == "whole"}
        models = {(flow.table_like, flow.entity) for flow in config.flows if flow.schema == "whole"}
        postgres = {name for name, system in config.systems.items() if system.type == "postgres"}
        from_postgres = copied_whole - {entity for system, entity in models if system not in postgres}
        for flow in config.flows:
            flow.keeps_json_text, flow.is_model = flow.entity in copied_whole, (flow.system, flow.entity) in models
            flow.keeps_interval_text = flow.entity in from_postgres
        file_extension_of(config).complete(config)

    def spell_out(self, document: dict[str, Any]) -> None:
        """Replace each section that is a shorthand with its entities and flows."""
        config = self.config
        for name, shorthand in file_extension_of(config).shorthands.items():
            if name in document:
                section = self.convert(document.pop(name), shorthand.keys, (name,))
                for keys, message in shorthand.mistakes(section, config):
                    raise self.fail((name, *keys), message)
                added, line = shorthand.document(section, config), config.lines.get((name,), 0)
                for entity in shorthands.clashes(document, added):
                    message = f"[{name}] and the table {document['entities'][entity]['resource']} both have the entity"
                    advice = f'Add entities.{entity} = "{name}_{entity}" to [{name}].'
                    raise self.fail((name,), f"{message} {entity}. {advice}")
                config.spelled_out[name] = shorthands.insert(document, added, config.lines, line)

    def extend_amended_maps(self) -> None:
        """A flow's `map` replaces the default one.  In a flow of a shorthand it adds to that, like any other table."""
        for document in self.config.spelled_out.values():
            for table in (table for table in document["flows"] if isinstance(table.get("map"), dict)):
                if "adapt" in table:  # an application's table has columns for only some fields
                    continue
                usual = self.with_defaults({key: value for key, value in table.items() if key != "map"}).get("map")
                fields = self.config.entities[table["entity"]].fields
                table["map"] = (usual or {name: name for name in fields}) | table["map"]

    def expand(self, value: Any, keys: Keys) -> Any:
        """Replace `${NAME}` and `${NAME:-default}`, and note the secrets.  `$${NAME}` stays as `${NAME}`."""
        if len(keys) > DEPTH_MAX:
            raise self.fail(keys, TOO_DEEP)
        if isinstance(value, dict):
            return {key: self.expand(item, (*keys, key)) for key, item in value.items()}
        if isinstance(value, list):
            return [self.expand(item, (*keys, index)) for index, item in enumerate(value)]
        if not isinstance(value, str):
            return value

        def lookup(match: re.Match[str]) -> str:
            found = match[0][1:] if match[1] else self.environment.get(match[2]) or match[3]
            if found is None:
                raise self.fail(keys, f"The environment variable {match[2]} {UNSET_VARIABLE}")
            return found

        try:
            text = VARIABLE.sub(lookup, value)
        except ConfigError as error:
            if keys[0] != "systems" or len(keys) < 3 or keys[2] in System.__struct_encode_fields__:
                raise
            self.unset.setdefault(str(keys[1]), error.message)
            return elsewhere.NOWHERE
        secrets = {found for groups in PASSWORD.findall(text) for part in groups for found in (part, unquote(part))}
        if keys[0] in ("hub", "systems") and any(SECRET_KEY.search(str(key)) for key in keys[1 + (keys[0] != "hub") :]):
            secrets |= set() if str(keys[-1]).endswith(("_file", "tls_key", "_prefix")) else {text}
        self.config.secrets |= {secret for secret in secrets if len(secret) >= SECRET_LENGTH_MIN}
        return text

    def table(self, value: Any, keys: Keys) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise self.fail(keys, f"`{keys[-1]}` must be a table.")
        return dict(value)

    def refuse_unknown(self, table: Mapping[str, Any], keys: Keys, known: list[str]) -> None:
        for key in table:
            if key not in known:
                close = difflib.get_close_matches(key, known, n=1)
                advice = f"Did you mean `{close[0]}`?" if close else f"The keys here are {', '.join(known)}."
                raise self.fail((*keys, key), f"Unknown key `{key}`. {advice}")

    def convert(self, value: Any, kind: type[T], keys: Keys) -> T:
        table = self.table(value, keys)
        self.refuse_unknown(table, keys, list(kind.__struct_encode_fields__))
        try:
            return msgspec.convert(table, kind, dec_hook=_decode, strict=False)  # variables are always text
        except msgspec.ValidationError as error:
            message, _, at = str(error).partition(" - at `$")
            at = at.removesuffix("`")
            inner = [int(part) if part.isdigit() else part for part in re.findall(r"\w+", at)]
            named = re.findall(r"`(\w+)`", message)[:1]
            message = message.replace("Object missing required field", "Add the missing key").rstrip(".")
            if message.startswith("Invalid enum value") and (choices := choices_at(kind, inner)):
                message += f". Use one of {', '.join(repr(choice) for choice in choices if choice != '')}"
            prefix, place = f"`{at.lstrip('.')}`: " if at else "", (*keys, *inner, *named)
            raise self.fail(place, REMOVED.get(place) or f"{prefix}{message}.") from None

    def split(self, table: dict[str, Any], ours: type[T], theirs: type[Table], keys: Keys) -> tuple[T, Table]:
        """A table that has keys of the hub and keys of a connector."""
        own = [key for key in ours.__struct_encode_fields__ if key not in FILLED_IN]
        own = [key for key in own if key not in LATER_KEYS or key not in theirs.__struct_encode_fields__]
        self.refuse_unknown(table, keys, [*own, *theirs.__struct_encode_fields__])
        rest = {key: value for key, value in table.items() if key not in own}
        return self.convert({key: table[key] for key in own if key in table}, ours, keys), self.convert(
            rest, theirs, keys
        )

    def entity(self, name: str, value: Any) -> Entity:
        keys = ("entities", name)
        table = self.table(value, keys)
        fields = self.table(table.pop("fields", {}), (*keys, "fields"))
        known = [key for key in Entity.__struct_encode_fields__ if key not in ("loose_keys", "restriction", "saga_of")]
        self.refuse_unknown(table, keys, known)
        references = self.table(table.pop("foreign_keys", {}), (*keys, "foreign_keys"))
        if table.get("ask_above") is False:
            del table["ask_above"]
        entity = self.convert({**table, "name": name}, Entity, keys)
        for field, parent in references.items():
            if not isinstance(parent, str):
                entity.loose_keys[field] = self.loose_key(parent, (*keys, "foreign_keys", field))
            if isinstance(parent, str) or entity.loose_keys[field].entity:
                entity.foreign_keys[field] = parent if isinstance(parent, str) else parent["entity"]
        if entity.sql:
            self.config.lines |= string_lines(self.text, (*keys, "sql"), self.config.lines)
        entity.fields = {
            field: self.convert({"merge": spec} if isinstance(spec, str) else spec, Field, (*keys, "fields", field))
            for field, spec in fields.items()
        }
        stated = (field for field, spec in fields.items() if isinstance(spec, str) or "merge" in spec)
        self.config.stated_policies |= {(name, field) for field in stated}
        for field, spec in list(entity.fields.items()):
            if spec.merge == "sum" and (fields[field] == "sum" or "start" not in fields[field]):
                self.config.implied_starts.add((name, field))
            try:
                entity.fields |= stock.location_fields(field, spec, entity.fields)
            except ValueError as error:
                raise self.fail((*keys, "fields", field), str(error)) from None
        return entity

    def loose_key(self, value: Any, keys: Keys) -> LooseKey:
        if value is False:
            return LooseKey()
        key = self.convert(value, LooseKey, keys) if isinstance(value, dict) else LooseKey()
        if bool(key.entity) == bool(key.type_column) or (key.entity and (key.entities or key.type_names)):
            forms = '"ENTITY", { entity = "ENTITY" }, { type_column = "FIELD" } or false'
            raise self.fail(keys, f"Give `{keys[-1]}` one of these values: {forms}.")
        return key

    def system(self, name: str, value: Any) -> System:
        keys = ("systems", name)
        table = self.table(value, keys)
        try:
            connector = self.connectors[name] = connector_class(str(table.get("type", "")))
        except LookupError as error:
            raise self.fail((*keys, "type"), str(error)) from None
        kind = connector.Settings
        if reason := self.lack_of_settings(name, table):
            self.config.without_settings[name] = reason
            table, kind = elsewhere.with_stand_ins(table, kind), elsewhere.unchecked(kind)
        system, settings = self.split({**table, "name": name}, System, kind, keys)
        system.settings = settings
        return system

    def lack_of_settings(self, name: str, table: dict[str, Any]) -> str:
        """Return why this process cannot connect to a system, if so.  Raises ConfigError if any node may run it."""
        if name in self.unset and not table.get("nodes"):
            raise _error(self.unset[name])
        sites = self.config.sites
        if sites is not None and (name != sites.here if sites.here else name in sites.names):
            return f"Only the node at the site of {name} has its settings."
        return self.unset.get(name, "")

    def saga(self, name: str, value: Any) -> Saga:
        keys = ("sagas", name)
        steps = self.table(value, keys).get("steps")
        for index, step in enumerate(steps if isinstance(steps, list) else ()):
            self.convert(step, Step, (*keys, "steps", index))  # for the advice on a misspelt key
        saga = self.convert(value, Saga, keys)
        for inner, message in sagas.unknown_names(self.config, name, saga):
            raise self.fail((*keys, *inner), message)
        return saga

    def group(self, index: int, table: Any) -> Group | None:
        """Takes the keys of a `Group` out of a flow's table, unless its connector has had them first."""
        if not isinstance(table, dict):
            return None
        connector, keys = self.connectors.get(str(table.get("system"))), ("flows", index)
        theirs = connector.Options.__struct_encode_fields__ if connector else ()
        own = {key: table.pop(key) for key in Group.__struct_encode_fields__ if key in table and key not in theirs}
        if not own:
            return None
        if table.get("entity") != EVERY_ENTITY:
            raise self.fail((*keys, next(iter(own))), f'`{next(iter(own))}` is for a flow with entity = "*".')
        group = self.convert(own, Group, keys)
        if group.new_tables or group.known_tables is not None:
            is_read = table.get("direction") != "out" and table.get("all_columns", "map" not in table)
            if not (connector and self.config.systems[table["system"]].type in DATABASES and is_read):
                message = "`new_tables` is for a flow that reads all columns from one PostgreSQL, MySQL or SQLite."
                raise self.fail((*keys, "new_tables"), message)
            self.config.followed[table["system"]] = group
        return group

    def flow(self, index: int, value: Any) -> Flow:
        keys = ("flows", index)
        table = self.table(value, keys)
        for key, defined in (("system", self.config.systems), ("entity", self.config.entities)):
            if not isinstance(table.get(key), str) or table[key] not in defined:
                names = ", ".join(defined) or "none so far"
                raise self.fail((*keys, key), f"`{key}` must name one that the file defines: {names}.")
        flow, options = self.split(self.with_defaults(table), Flow, self.connectors[table["system"]].Options, keys)
        entity = self.config.entities[flow.entity]
        flow.options, flow.fields, flow.foreign_keys = options, entity.fields, entity.foreign_keys
        flow.has_local_ids, flow.match_fields = entity.ids == "local", match_fields(entity)
        keyless.spell_out(self.config, flow)
        if self.config.sites is not None and flow.system in self.config.sites.names:
            flow.resource = self.table_at_site(flow)
        if flow.sells is not None and not flow.sells.field:
            flow.sells.field = stock.only_ledger(entity.fields)
        return flow

    def table_at_site(self, flow: Flow) -> str:
        """Return the name of a site's table.  In another kind of database it includes the schema, as `init` has it."""
        is_same_kind = self.connectors[flow.system] is self.connectors.get(flow.table_like)
        return flow.resource if is_same_kind else flow.resource.replace(".", "_").rstrip()

    def with_defaults(self, table: dict[str, Any]) -> dict[str, Any]:
        """A flow's table with what the extension and its connector fill in."""
        if isinstance(table.get("movements"), str):
            table["movements"] = {"field": table["movements"]}
        connector = self.connectors[table["system"]]
        table = file_extension_of(self.config).flow_defaults(self.config, table)
        defaults = connector.defaults(table)
        if isinstance(table.get("movements"), dict):
            table["movements"] = _movements(table, defaults)
            defaults = {"deletes": False, **defaults}  # archiving an order does not put its goods back
        if "map" in defaults and (fields := self.config.entities[table["entity"]].fields):
            defaults = {**defaults, "map": {field: path for field, path in defaults["map"].items() if field in fields}}
        return {**defaults, **table}


def choices_at(kind: Any, path: Sequence[str | int]) -> list[Any]:
    """The values of the Literal or Enum at a path into a type.  The path's list indexes do not matter."""
    names = [part for part in path if isinstance(part, str)]
    if get_origin(kind) is Literal:
        return list(get_args(kind))
    if get_origin(kind) is not None:  # Annotated, a union, a list or a dict
        return [choice for inner in get_args(kind) for choice in choices_at(inner, names)]
    if isinstance(kind, type) and issubclass(kind, Enum):
        return [member.value for member in kind]
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and names:
        types = {field.encode_name: field.type for field in msgspec.structs.fields(kind)}
        return choices_at(types.get(names[0]), names[1:])
    return []


def _movements(flow: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    """A flow's `movements` over the connector's.  A default that explains a key which the file replaces is left out."""
    given, usual = flow["movements"], dict(defaults.get("movements", {}))
    replaced = {key for key in usual if given.get(key, usual[key]) != usual[key]}
    if replaced & {"lines", "amount", "sign"}:
        usual.pop("returns", None)
    if replaced & {"lines", "id"} or flow.get("key", defaults.get("key")) != defaults.get("key"):
        usual.pop("record", None)
    return {**usual, **given}


def _name_flows(flows: list[Flow]) -> None:
    """Name the flows that have no name: `system.entity.resource`, with the direction where that is ambiguous."""
    unnamed = [flow for flow in flows if not flow.name]
    for flow in unnamed:
        flow.name = default_name(flow)
    uses = Counter(flow.name for flow in flows)
    for flow in unnamed:
        if uses[flow.name] > 1:
            flow.name += f".{flow.direction}"
