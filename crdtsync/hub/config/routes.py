"""A hub file compiled for use: each flow with its mapper, its rules and its keys in the store."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache

import msgspec

from crdtsync.hub.config.branches import branch_systems
from crdtsync.hub.config.extension import FileExtension, Traits, file_extension_of
from crdtsync.hub.config.lineage import Lineage
from crdtsync.hub.config.stock import stock_flows
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.shares import Share
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.mapping.offers import Offer, offers_of
from crdtsync.hub.spec import Flow, HubConfig, Restriction, Table, location_field
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, IGNORED, NO_BLANKS, NO_DELETES, NULLS_ONLY, Rules
from crdtsync.hub.store.pii import Cipher
from crdtsync.support.clock import SYSTEM_CLOCK, Clock


@dataclass
class Route:
    flow: Flow
    mapper: Mapper
    rules: Rules
    link_prefix: str  # of the keys of its links' rows
    two_way: bool
    fingerprint: str  # of what the flow reads and writes.  When it changes, the flow is backfilled and delivered again
    reading: Mapper  # of the flow that reads the same link, if another one does
    exact: bool  # the system has a log in which every change has a version of its own
    never_reuses_refs: bool  # a record that the system has deleted does not return under its reference
    places: str  # names the rows about keys that differ in the system: of the link, or of a one-way flow
    moves_rows: bool  # the hub changes keys in place there
    # By field, the levels that the system changes by itself and does not count.  The hub keeps an account of each.
    offers: dict[str, Offer]
    counted_by_rows: frozenset[str]  # the entity's ledgers for which some flow has `movements.count`
    traits: Traits
    extension: FileExtension
    clock: Clock
    lineage: Lineage
    # If the hub removes withheld data from the system, `rules` take no deletion or blank for an edit.  These do.
    plain_rules: Rules | None
    share: Share | None = None  # in a partition, the records that it has
    keeps_versions: bool = False  # it delivers every change to a table of versions; see `CanWrite.keeps_versions`
    purges: bool = False  # it brings a derived entity's present rows to a system that has `delete_old_files`
    is_database: bool = False  # its system has tables, whose columns have types
    is_shop: bool = False  # its system gives a record only the time of its last change, in whole seconds

    def tolerates(self, name: str) -> bool:
        """Return whether the flow, or the one that reads its resource, has a field in `may_differ`."""
        return self.flow.tolerates(name) or self.reading.flow.tolerates(name)

    @property
    def is_comparable(self) -> bool:
        """Whether the system should have the records as they are.  Otherwise a repair would invent a change."""
        return self.flow.deliver == "state" or (self.keeps_versions and not self.flow.when)


def compile_routes(
    config: HubConfig, cipher: Cipher | None, store: state.State | None = None, *, system: str = ""
) -> dict[str, Route]:
    """By flow name, in the order of the file.  Large values need the `store`.  A `system` limits it to that one's."""
    flows = config.flows_of(system) if system else config.flows
    fields = {name: Fields(entity, cipher, store) for name, entity in config.entities.items()}
    readers = {(flow.entity, flow.link): flow for flow in flows if flow.inbound and not flow.movements}
    routes, extension, lineage = {}, file_extension_of(config), Lineage(config.entities, config.flows)
    traits, branches = extension.traits(config, flows), branch_systems(config)
    for flow in flows:
        connector = connector_class(config.systems[flow.system].type)
        two_way = config.two_way(flow) and not flow.movements
        reader = readers[flow.entity, flow.link] if two_way else flow
        history = connector.coarse_versions or (two_way and not connector.marks_own_writes)
        writers = [each for each in config.flows_beside(flow) if each.outbound]
        writer = writers[0] if two_way else flow
        policies, restriction = _policies(config, reader, history), _privacy_of(writer) if two_way else None
        routes[flow.name] = Route(
            flow=flow,
            mapper=extension.mapper(config, flow, fields, store),
            rules=Rules(_without_removals(reader, policies, restriction), history, flow.system in branches),
            link_prefix=state.link_prefix(flow.entity, link_name(reader)),
            two_way=two_way,
            fingerprint=_fingerprint(config, flow, traits[flow.name], two_way),
            reading=extension.mapper(config, reader, fields, store),
            exact=connector.marks_own_writes and not history,
            never_reuses_refs=connector.never_reuses_refs,
            places=places_name(flow.entity, link_name(reader) if reader.inbound else "", flow.name),
            moves_rows=writer.outbound
            and writer.deliver == "state"
            and not (writer.dry_run or reader.dry_run or traits[writer.name].keeps_keys)
            and config.partition is None
            and connector.renames_in_place(writer),
            offers=_offers(config, flow, fields[flow.entity]),
            counted_by_rows=_counted_by_rows(config, flow.entity),
            traits=traits[flow.name],
            extension=extension,
            clock=store.clock if store else SYSTEM_CLOCK,
            lineage=lineage,
            plain_rules=None if restriction is None else Rules(policies, history, flow.system in branches),
            share=flow.own_keys,
            keeps_versions=flow.deliver == "changes" and connector.keeps_versions(flow),
            purges=bool(config.entities[flow.entity].sql) and _can_purge(connector, flow),
            is_database=connector.catalogue is not Connector.catalogue,
            is_shop=connector.is_shop and history,
        )
    return routes


def _can_purge(connector: type[Connector], flow: Flow) -> bool:
    has_present_rows = flow.deliver == "state" and flow.deletes and not (flow.dry_run or connector.keeps_versions(flow))
    return has_present_rows and connector.delete_old_files is not Connector.delete_old_files


def _offers(config: HubConfig, flow: Flow, fields: Fields) -> dict[str, Offer]:
    reader, writer = stock_flows(config, flow) or (None, None)
    if reader is None or writer is None or reader.dry_run or writer.dry_run:
        return {}
    sends = Mapper(writer, fields).sends
    offers = offers_of(writer, fields.entity.fields)
    return {name: offer for name, offer in offers.items() if sends(name) and name in (reader.map or offers)}


def _counted_by_rows(config: HubConfig, entity: str) -> frozenset[str]:
    fields, specs = config.entities[entity].fields, (flow.movements for flow in config.flows_about(entity))
    names = [spec.field for spec in specs if spec and spec.count]
    return frozenset([*names, *(location_field(name, each) for name in names for each in fields[name].locations)])


def consumer_name(route: Route) -> str:
    return f"hub:{route.flow.name}:{route.fingerprint}"


def link_name(flow: Flow) -> str:
    """A dry run has links of its own, which take no part in merging."""
    return flow.link + " (dry run)" * flow.dry_run


def places_name(entity: str, read_link: str, writer: str) -> str:
    """Return `Route.places` for a link that is read, or else for the flow with the name `writer`."""
    return state.digest(entity, read_link or [writer])[:12]


def _policies(config: HubConfig, flow: Flow, history: bool) -> dict[str, str]:
    fields = config.entities[flow.entity].fields
    policies = {name: field.merge for name, field in fields.items()}
    uncounted = [name for name, policy in policies.items() if policy == "ledger" and not flow.counts]
    policies |= {name: NULLS_ONLY if history and fields[name].nullable else IGNORED for name in uncounted}
    policies |= {name: IGNORED for name, field in fields.items() if field.locations}
    policies |= dict.fromkeys(flow.write_only, IGNORED)
    return policies if flow.reads_deletes else {**policies, EXISTS: NO_DELETES}


def _privacy_of(flow: Flow) -> Restriction | None:
    """A subset alone needs no other rules, since its system's log tells a removal from a deletion."""
    return flow.restriction if flow.restriction and (flow.restriction.purposes or flow.restriction.region) else None


def _without_removals(flow: Flow, policies: dict[str, str], restriction: Restriction | None) -> dict[str, str]:
    """Under these, a removal of withheld data destroys nothing elsewhere, even if its echo is not recognised."""
    if restriction is None:
        return policies
    personal = [name for name, field in flow.fields.items() if field.pii and policies[name] != IGNORED]
    policies = policies | dict.fromkeys(personal if restriction.region else (), NO_BLANKS)
    return {**policies, EXISTS: NO_DELETES} if restriction.purposes else policies


_fields_of = cache(msgspec.structs.fields)  # which evaluates annotations, and is slow


def options_that_count(options: Table) -> dict[str, object]:
    """A flow's options as its fingerprint has them; see `Table.later_keys`."""
    later = (each for each in _fields_of(type(options)) if each.name in getattr(options, "later_keys", ()))
    former = getattr(options, "former_defaults", {})
    unset = {
        each.encode_name
        for each in later
        if getattr(options, each.name) in (each.default, former.get(each.name, each.default))
    }
    return {key: value for key, value in msgspec.to_builtins(options, enc_hook=str).items() if key not in unset}


def _fingerprint(config: HubConfig, flow: Flow, traits: Traits, two_way: bool) -> str:
    if flow.deliver == "changes":  # with another `map` or `when` it goes on where it was, so that it skips no change
        return state.digest(flow.entity, flow.system, flow.deliver, flow.dry_run)[:8]
    flow = flow.as_first_named()
    shape: list[object] = [
        flow.resource,
        flow.key,
        flow.map,
        flow.where,
        flow.transform,
        flow.transform_out,
        flow.read_only,
    ]
    shape += [flow.write_only, flow.creates, *traits.shape]
    shape += [msgspec.to_builtins(flow.sells)] if flow.sells else []
    shape += [msgspec.to_builtins(flow.adapt)] if flow.adapt else []
    shape += [flow.restriction.digest] if flow.restriction else []
    shape += [flow.cleared] if flow.cleared else []
    fields = [] if flow.map or not flow.inbound else sorted(config.entities[flow.entity].fields)
    fields = [] if flow.name in config.widened_flows else ["*"] if flow.all_columns else fields
    options = options_that_count(flow.options)
    return state.digest(flow.entity, flow.system, shape, fields, options, flow.pii, flow.dry_run, two_way)[:8]
