"""Checks across the tables of a hub file that need no connection."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import takewhile
from typing import Any

from crdtsync.config import is_loopback, split_address
from crdtsync.errors import ConfigError
from crdtsync.hub.config import (
    adapting,
    changes,
    columns,
    derived,
    keyless,
    logins,
    partitions,
    risks,
    sagas,
    schedules,
    stock,
)
from crdtsync.hub.config.alerts import problems as alert_problems
from crdtsync.hub.config.extension import file_extension_of
from crdtsync.hub.config.ids import problems as id_problems
from crdtsync.hub.config.reach import elsewhere, reaches
from crdtsync.hub.config.restrictions import restrict
from crdtsync.hub.config.tracing import destination
from crdtsync.hub.connector import Connector, Notes, Problem, Unavailable
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.connectors.leases.settings import mistakes as lease_mistakes
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.waiting import pause
from crdtsync.hub.mapping.validation import load_schema, threshold
from crdtsync.hub.spec import POLICIES, STORE, Entity, Field, Findings, Flow, HubConfig, Keys, System
from crdtsync.hub.store.inventory.objects import StoredInventory
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.store.logs.standbys import await_standby
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import NOTES, POSITIONS, State, short_digest

NAME = re.compile(r"[A-Za-z][\w-]{0,39}", re.ASCII)
FLOW_NAME = re.compile(r"[\w.-]{1,180}")
STANDBY_SECONDS = 60


def new_connector(config: HubConfig, system: str) -> Connector:
    """Return an instance to ask what a connector supports.  It also knows the flows that other partitions run."""
    spec = config.systems[system]
    flows = config.flows_of(system)
    if config.file is not None:
        own = {flow.name: flow for flow in flows}
        flows = [own.get(flow.name, flow) for flow in config.file.flows_of(system)]
    return connector_class(spec.type)(spec, flows, config.folder)


def connector_can(config: HubConfig, system: str, *methods: str) -> bool:
    """Whether a system's connector supports any of these methods.  It does not connect."""
    if (system, methods) not in config.abilities:
        with closing(new_connector(config, system)) as connector:
            config.abilities[system, methods] = any(map(connector.can, methods))
    return config.abilities[system, methods]


class StoredNotes(Notes):
    def __init__(self, store: State, system: str, spec: System | None = None) -> None:
        """With `spec`, `sync` waits for one of the system's standbys too."""
        self._store, self._spec = store, spec
        self._rows, self._prefix = store.rows, f"{NOTES}{system}/"
        self._objects = store.shared_objects.setdefault(system, {})

    def get(self, name: str) -> Any:
        return self._rows.get(self._prefix + short_digest(name))

    def put(self, name: str, value: Any) -> None:
        if value is not None:
            self._rows.put(self._prefix + short_digest(name), value)
        elif self.get(name) is not None:
            self._rows.delete(self._prefix + short_digest(name))

    def sync(self) -> None:
        store, end = self._store, self._store.clock.monotonic() + STANDBY_SECONDS
        store.node.sync()
        if self._spec is not None and store.writer:  # a client cannot call the other nodes
            for rest in await_standby(store, self._spec, store.bucket.token(), lambda: store.clock.monotonic() > end):
                pause(rest, store.clock)


def connector_with_state(config: HubConfig, system: str, store: State | None) -> Connector:
    """Return an instance that may connect.  Raises Unavailable for a system that this process must leave alone."""
    if not reaches(config, system, store):
        raise Unavailable(elsewhere(config, system))
    connector = new_connector(config, system)
    if store is None:
        return connector
    connector.clock = store.clock
    connector.stream_position = partial(store.rows.get, f"{POSITIONS}{system}/stream")
    connector.replicated_until = partial(heartbeats.replicated_until, store, connector.system)
    connector.stored_notes = StoredNotes(store, system, connector.system)
    connector.stored_inventory = StoredInventory(store, system)
    connector.keeps_json_null = partial(copies_json_null, config)
    return connector


def copies_json_null(config: HubConfig, flow: Flow) -> bool:
    """Whether the records of a flow's entity go from one table to another in systems that both have JSON's null."""
    file = config.whole
    flows = [
        each for each in file.flows_about(flow.entity) if connector_class(file.systems[each.system].type).has_json_null
    ]
    return any(one.inbound and other.outbound and one.link != other.link for one in flows for other in flows)


def keys_of(config: HubConfig, system: str, problem: Problem) -> Keys:
    """Where in the file a connector's finding belongs."""
    index = next((index for index, flow in enumerate(config.flows) if flow is problem.flow), None)
    return ("systems", system, problem.key) if index is None else ("flows", index, problem.key)


def problems(config: HubConfig) -> Findings:
    """(keys, message) for every mistake."""
    yield from _settings(config)
    for kind, names in (("entities", config.entities), ("systems", config.systems)):
        for name in names:
            if not NAME.fullmatch(name) or (kind, name) == ("systems", STORE):
                yield (
                    (kind, name),
                    f"Choose another name than {name!r}: up to 40 letters, digits, _ and -, and not `store`.",
                )
    for entity in config.entities.values():
        yield from _entity(config, entity)
    yield from derived.problems(config)
    yield from partitions.problems(config)
    yield from logins.problems(config)
    mistakes = list(_flows(config)) or list(sagas.problems(config)) or list(adapting.problems(config))
    yield from (
        mistakes or list(id_problems(config)) or list(restrict(config)) or file_extension_of(config).problems(config)
    )
    for name in () if mistakes else config.systems:
        connector = new_connector(config, name)
        found = [*_directions(config, connector), *partitions.unfit_flows(config, connector)]
        found += () if name in config.without_settings else connector.validate()
        found += schedules.unfit_flows(config, connector)
        yield from ((keys_of(config, name, problem), problem.message) for problem in found if not problem.warning)
        connector.close()


def _attempt(keys: Keys, call: Callable[..., object], *arguments: object) -> Findings:
    try:
        call(*arguments)
    except ConfigError as error:
        yield keys, error.message
    except ValueError as error:
        yield keys, str(error)


def _settings(config: HubConfig) -> Findings:
    hub = config.hub

    def listen() -> None:
        host, _ = split_address("listen", hub.listen)
        if not (is_loopback(host) or hub.tls_cert or hub.insecure):
            raise ValueError(
                "`listen` is not a loopback address. Set tls_cert and tls_key, or insecure = true behind a TLS proxy."
            )

    if hub.listen:
        yield from _attempt(("hub", "listen"), listen)
    if bool(hub.tls_cert) != bool(hub.tls_key):
        yield ("hub", "tls_cert" if hub.tls_cert else "tls_key"), "Set both tls_cert and tls_key."
    yield from _attempt(("hub", "pii_key" if hub.pii_key else "pii_key_file"), Cipher.of, config)
    yield from _attempt(("hub", "tracing"), destination, hub.tracing)
    yield from ((("hub", *keys), message) for keys, message in lease_mistakes(hub))
    yield from alert_problems(config)
    for index, level in enumerate(hub.escalation):
        keys = ("hub", "escalation", index, "url")
        yield from _attempt(keys, lambda url: check_url("url", url, insecure=hub.insecure), level.url)


def _entity(config: HubConfig, entity: Entity) -> Findings:
    keys = ("entities", entity.name)
    if entity.schema:
        yield from _attempt((*keys, "schema"), load_schema, config.folder / entity.schema)
    if entity.writer and entity.writer not in config.systems:
        yield (*keys, "writer"), f"`writer` names {entity.writer!r}, which is not a system of this file."
    for name, rule in entity.rules.items():
        yield from _attempt((*keys, "rules", name), expressions.predicate, rule)
    for name, field in entity.fields.items():
        yield from _attempt((*keys, "fields", name), _field, config, field)


def _field(config: HubConfig, field: Field) -> None:
    if field.merge not in POLICIES:
        if ":" not in field.merge:
            raise ValueError(f'Unknown policy {field.merge!r}. Use one of {", ".join(POLICIES)} or "module:function".')
        expressions.function(field.merge)
    if (field.merge == "rank") != bool(field.order):
        raise ValueError('merge = "rank" and `order`, a list of systems with the highest first, go together.')
    if unknown := [name for name in field.order if name != STORE and name not in config.systems]:
        raise ValueError(f"`order` names {unknown[0]!r}, which is not a system of this file.")
    if field.min is not None and field.merge != "ledger":
        raise ValueError("`min` applies to ledgers. For other fields use a rule or the schema.")
    if field.nullable and (field.merge != "ledger" or field.locations):
        raise ValueError("`nullable` applies to a ledger without locations. Other fields can be null anyway.")
    if field.start != "added" and field.merge != "sum":
        raise ValueError('`start` applies to counters. Add merge = "sum", or remove `start`.')
    if field.review_above is not None:
        threshold(field.review_above)
        if field.merge in ("ledger", "union") or field.pii:
            raise ValueError("`review_above` does not apply to ledgers, unions or personal data.")
    if field.references and field.references not in config.entities:
        raise ValueError(f"`references` names {field.references!r}, which is not an entity of this file.")
    if field.pii and field.merge not in ("lww", "fww", "rank", "manual"):
        raise ValueError("Personal data is merged while it is encrypted, so use lww, fww, rank or manual.")
    if field.placeholder is not None and not (field.pii and field.type in ("", "string")):
        raise ValueError("`placeholder` is for a text field with pii = true.")
    if field.placeholder == "{key}":
        raise ValueError('`placeholder` must not look like a value. Write, for example, "withheld-{key}".')
    if field.pii and not (config.hub.pii_key or config.hub.pii_key_file):
        raise ValueError("Personal data needs pii_key or pii_key_file in [hub]. Make a key: openssl rand -base64 32")


def _flows(config: HubConfig) -> Findings:
    names: set[str] = set()
    for index, flow in enumerate(config.flows):
        if not FLOW_NAME.fullmatch(flow.name) or flow.name in names:
            yield (
                ("flows", index, "name"),
                "Give this flow a `name` of its own, made of letters, digits, dots, _ and -.",
            )
        names.add(flow.name)
        yield from _flow(config, flow, ("flows", index))


def _flow(config: HubConfig, flow: Flow, keys: Keys) -> Findings:
    fields = config.entities[flow.entity].fields
    earlier = takewhile(lambda other: other is not flow, config.flows_beside(flow))
    twins = [f for f in earlier if bool(f.movements) == bool(flow.movements)]
    if any((f.inbound and flow.inbound) or (f.outbound and flow.outbound and config.two_way(f)) for f in twins):
        yield keys, f"Another flow already connects {flow.entity} with {flow.link} in this direction. Merge the two."
    if flow.where and not flow.inbound and config.two_way(flow):
        yield (*keys, "where"), "`where` cannot select what is written to a resource that the hub also reads."
    if flow.all_columns and flow.map:
        yield (*keys, "all_columns"), "A `map` chooses the columns. Remove it, or `all_columns`."
    lists_some = fields and any(each.follows_table for each in config.flows_about(flow.entity))  # as `init` writes it
    if lists_some and getattr(flow.options, "is_rest", False) and not (flow.map or flow.all_columns or flow.transform):
        message = f"This flow would carry only `{'`, `'.join(fields)}`, since {flow.entity} lists no other fields."
        yield keys, f'{message} Name those of the API in a `map`, as in map = {{ name = "full_name" }}.'
    if flow.table_like and not (flow.outbound and config.model_of(flow)):
        message = f"`table_like` is for a flow that writes, and names a system in which another reads {flow.entity}."
        yield (*keys, "table_like"), message
    for key in ("follow_renames", "follow_drops"):
        if getattr(flow, key) and not flow.table_like:
            yield (*keys, key), f"`{key}` is for a flow with `table_like`."
    if not flow.key_paths:
        yield (*keys, "key"), "`key` must not be empty."
    written = {field: path for field, path in flow.map.items() if field not in flow.read_only}
    for key, paths in (("key", flow.key_paths), ("map", flow.map.values())):
        for path in paths:
            writes = flow.outbound and (key == "key" or path in written.values())
            yield from _attempt((*keys, key), _writable if writes else expressions.getter, path)
    for key in ("where", "transform", "transform_out"):
        if text := getattr(flow, key):
            yield from _attempt((*keys, key), expressions.predicate if key == "where" else expressions.function, text)
    if flow.transform_out and flow.direction != "both":
        yield (*keys, "transform_out"), '`transform_out` is for direction = "both". Use `transform`.'
    if flow.local_deletes and not (
        flow.direction == "both" and connector_class(config.systems[flow.system].type).is_shop
    ):
        yield (*keys, "local_deletes"), "`local_deletes` is for a two-way flow to a shop. Use `deletes = false`."
    for key in ("read_only", "write_only"):
        if unknown := [name for name in getattr(flow, key) if name not in (flow.map or fields)]:
            yield (*keys, key), f"`{key}` names {unknown[0]!r}, which is not a field of this flow."
    tolerated = flow.may_differ if isinstance(flow.may_differ, list) and flow.map and not flow.transform else []
    if unknown := [name for name in tolerated if name not in flow.map]:
        yield (*keys, "may_differ"), f"`may_differ` names {unknown[0]!r}, which is not a field of this flow."
    if (
        flow.outbound
        and not flow.pii
        and (personal := [name for name in written if name in fields and fields[name].pii])
    ):
        yield (*keys, "map"), f"{personal[0]!r} is personal data. Allow it with pii = true, or list it in `read_only`."
    yield from (((*keys, "create_table"), message) for message in columns.mistakes(config, flow))
    yield from (((*keys, key), message) for key, message in changes.mistakes(config, flow))
    yield from (((*keys, key), message) for key, message in stock.mistakes(config, flow))
    yield from (((*keys, key), message) for key, message in risks.mistakes(config, flow))
    yield from (((*keys, key), message) for key, message in keyless.mistakes(config, flow))
    yield from (((*keys, key), message) for key, message in schedules.mistakes(config, flow))


def _writable(expression: str) -> None:
    if expressions.plain_path(expression) is None:
        raise ValueError(f"{expression!r} cannot be written to. Use a plain path, or list the field in `read_only`.")


def _directions(config: HubConfig, connector: Connector) -> Iterator[Problem]:
    kind = connector.system.type
    pulls = any(map(connector.can, ("stream", "poll", "scan")))
    for flow in connector.flows:
        if flow.outbound and not connector.can("write"):
            yield Problem(
                f"With these settings, {kind} cannot be written to. Its page says which it needs.", flow, "direction"
            )
        if flow.table_like and not (connector.can("catalogue") and connector_can(config, flow.table_like, "catalogue")):
            yield Problem(
                "`table_like` works between PostgreSQL, MySQL and SQLite, and from those to Delta Lake.",
                flow,
                "table_like",
            )
        if flow.inbound and not (pulls or connector.can("receive")):
            yield Problem(
                f"With these settings, {kind} cannot be read. Its page says which it needs.", flow, "direction"
            )


def without_listener(config: HubConfig) -> Iterator[tuple[str, str]]:
    """(file:line, message) for each flow that only webhooks feed, if the file has no `listen`."""
    for index, flow in enumerate(() if config.hub.listen else config.flows):
        if flow.inbound and not connector_can(config, flow.system, "stream", "poll", "scan"):
            message = 'This flow reads webhooks. Start the node with --http, or add listen = "127.0.0.1:7430" to [hub].'
            yield config.where("flows", index, "direction"), message
