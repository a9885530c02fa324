"""Works out from `consent`, `purpose`, `regions` and `region` what restricts each flow, and finds mistakes in them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial

from crdtsync.errors import QueryError
from crdtsync.hub.config import subsets
from crdtsync.hub.config.derived import definition_of
from crdtsync.hub.config.lineage import Lineage, Topic, closure
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Entity, Findings, Flow, HubConfig, Restriction, System
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import ACCUMULATING

TOPICS: tuple[Topic, ...] = ("consent", "regions")

Mistakes = Iterator[tuple[str, str]]  # each a key of the table, and a message


def is_used(config: HubConfig) -> bool:
    has_rules = any(each.consent or each.regions for each in config.entities.values())
    return has_rules or any(flow.purpose for flow in config.flows)


def restrict(config: HubConfig) -> Findings:
    """Fill in the restrictions of a file whose entities and flows are valid otherwise, and yield the mistakes."""
    yield from _restrict_personal_data(config) if is_used(config) else ()
    yield from subsets.restrict(config)


def lack_of_rule(config: HubConfig, entity: str, parent: str) -> str:
    """For a reference that no rule is inherited through, return what would leak and what to do, or an empty string."""
    return _Rules(config).lack_of_rule(entity, [parent])


def _restrict_personal_data(config: HubConfig) -> Findings:
    for name, entity in config.entities.items():
        if mistakes := list(_rule(entity)):
            yield from ((("entities", name, key), message) for key, message in mistakes)
            return
    rules = _Rules(config)
    rules.fill_in()
    for name, entity in config.entities.items():
        yield from ((("entities", name, key), message) for key, message in rules.mistakes_of_entity(entity))
    found: dict[tuple[str, str], tuple[str | int, ...]] = {}  # once for a table that stands for many flows
    for index, flow in enumerate(config.flows):
        for key, message in rules.mistakes_of_flow(flow):
            found.setdefault((config.where("flows", index, key), message), ("flows", index, key))
    yield from ((keys, message) for (_, message), keys in found.items())


def _rule(entity: Entity) -> Mistakes:
    if entity.consent is not False and not _are_texts(entity.consent):
        yield "consent", 'Give `consent` the name of a field, a table such as { marketing = "FIELD" }, or false.'
    if entity.regions is True or entity.regions == {}:
        yield "regions", "Give `regions` a table such as { eu = true, us = \"country == 'US'\" }, or false."
    for region, condition in entity.regions.items() if isinstance(entity.regions, dict) else ():
        try:
            if isinstance(condition, str) and not expressions.roots(condition):
                raise ValueError("The condition reads no field. Write true or false without quotes.")
        except ValueError as error:
            yield "regions", f"The rule for {region!r} cannot be used. {error}"


def _are_texts(consent: str | dict[str, str] | bool | None) -> bool:
    if isinstance(consent, dict):
        return bool(consent) and all(consent.values())
    return consent is None or (isinstance(consent, str) and consent != "")


class _Rules:
    def __init__(self, config: HubConfig) -> None:
        self._config, self._lineage = config, Lineage(config.entities, config.flows)
        self._sources = {name: _sources_of(config, name) for name, each in config.entities.items() if each.sql}
        self._origins = {name: closure(name, self._deciding_entities) for name in config.entities}

    def _deciding_entities(self, entity: str) -> list[str]:
        parents = [each.parent for each in self._lineage.references("consent", entity)]
        return [*parents, *self._sources.get(entity, ())]

    def _people_of(self, entity: str) -> list[str]:
        """The entities with `consent` that its records belong to, or are computed from."""
        return [name for name in self._origins[entity] if self._lineage.has_rule("consent", name)]

    # -- the restrictions

    def fill_in(self) -> None:
        config = self._config
        needed: dict[str, set[str]] = {name: set() for name in self._sources}
        for flow in (each for each in config.flows if each.outbound):
            purposes, region = self._purposes_of(flow), self._restricted_region(flow)
            if purposes or region:
                flow.restriction = self._restriction(flow.entity, purposes, region)
            for name in self._origins[flow.entity]:
                if name in needed and self._people_of(name):
                    needed[name].update(purposes)
        for name, all_purposes in needed.items():
            if all_purposes:
                config.entities[name].restriction = self._restriction(name, sorted(all_purposes), "")

    def _purposes_of(self, flow: Flow) -> list[str]:
        """A flow without one has those with which its system gets the records that its own belong to."""
        if not self._people_of(flow.entity):
            return []
        if flow.purpose:
            return [flow.purpose]
        others = (each for name in self._origins[flow.entity][1:] for each in self._config.flows_about(name))
        inherited = (each for each in others if each.system == flow.system and self._people_of(each.entity))
        return sorted({each.purpose for each in inherited} - {""})

    def _restricted_region(self, flow: Flow) -> str:
        """Empty if all personal fields may go there."""
        region = _region_of(self._config.systems[flow.system])
        return region if any(rule.get(region) is not True for _, rule in self._region_rules(flow)) else ""

    def _region_rules(self, flow: Flow) -> Iterator[tuple[str, dict[str, str | bool]]]:
        """Each with its entity, if the flow writes personal fields."""
        entities = self._config.entities
        if flow.outbound and flow.pii and entities[flow.entity].has_personal_fields:
            for name in self._lineage.ancestors("regions", flow.entity):
                if isinstance(rule := entities[name].regions, dict):
                    yield name, rule

    def _restriction(self, entity: str, purposes: list[str], region: str) -> Restriction:
        lineage, entities = self._lineage, self._config.entities
        shape: list[object] = [purposes, region]
        for name in self._origins[entity] if purposes else ():
            consent = entities[name].consent
            fields = [consent.get(each) for each in purposes] if isinstance(consent, dict) else consent
            shape.append([name, fields, lineage.references("consent", name)])
        for name in lineage.ancestors("regions", entity) if region else ():
            rule = entities[name].regions
            shape.append([name, rule.get(region) if isinstance(rule, dict) else rule])
            shape.append(lineage.references("regions", name))
        if region:
            shape.append([[name, each.placeholder] for name, each in entities[entity].fields.items() if each.pii])
        parents = [each.parent for each in lineage.references("consent", entity)] if purposes else []
        return Restriction(purposes, region, parents, state.digest(shape)[:12])

    # -- mistakes

    def mistakes_of_entity(self, entity: Entity) -> Mistakes:
        lineage, entities = self._lineage, self._config.entities
        for topic in TOPICS:
            key = topic if lineage.has_rule(topic, entity.name) else "foreign_keys"
            for name in sorted(lineage.deciding_fields(topic, entity.name)):
                if name in entity.fields and entity.fields[name].pii:
                    yield key, f"`{topic}` depends on {name!r}, which is encrypted. Remove pii = true from that field."
        if lineage.has_rule("regions", entity.name):
            personal = (name for name, each in entities.items() if each.has_personal_fields)
            if not any(entity.name in lineage.ancestors("regions", name) for name in personal):
                yield (
                    "regions",
                    f"`regions` is about personal fields, and {entity.name} has none. Give them pii = true.",
                )
        for source in self._sources[entity.name] if entity.restriction else ():
            if entities[source].is_partitioned and lineage.is_covered("consent", source):
                yield (
                    "sql",
                    f"A query cannot leave out the records of {source} without consent, since it has partitions.",
                )
        typed = [name for name, each in entity.loose_keys.items() if each.type_column]
        if typed and (lack := self.lack_of_rule(entity.name, list(entities))):  # a type can name any entity
            yield "foreign_keys", f"{entity.name}.{typed[0]} is a polymorphic reference. {lack}"

    def lack_of_rule(self, entity: str, parents: Sequence[str]) -> str:
        for topic in (each for each in TOPICS if getattr(self._config.entities[entity], each) is None):
            people = {name for parent in parents for name in self._lineage.people(topic, parent)}
            for flow in (each for each in self._config.flows if each.outbound):
                person = next((name for name in sorted(people) if self._would_restrict(topic, name, flow)), "")
                if person and entity in closure(flow.entity, partial(self._inherits_from, topic)):
                    return (
                        f"No rule is inherited through it, so {flow.name} would deliver what `{topic}` of {person} "
                        f"withholds. Give {entity} its own `{topic}`, or keep its data out of {flow.system}. If that "
                        f"data needs no protection, write {topic} = false in [entities.{entity}]."
                    )
        return ""

    def _would_restrict(self, topic: Topic, person: str, flow: Flow) -> bool:
        """Whether an entity's rule would withhold anything from a flow that inherited it."""
        config = self._config
        if topic == "consent":
            return any(each.purpose for each in config.flows_of(flow.system))
        rule = config.entities[person].regions
        is_allowed = isinstance(rule, dict) and rule.get(_region_of(config.systems[flow.system])) is True
        return flow.pii and config.entities[flow.entity].has_personal_fields and not is_allowed

    def _inherits_from(self, topic: Topic, entity: str) -> list[str]:
        """Also the entities that have no rule to pass on yet."""
        sources = self._sources.get(entity, []) if topic == "consent" else []
        return [*self._lineage.foreign_keys(topic, entity).values(), *sources]

    def mistakes_of_flow(self, flow: Flow) -> Mistakes:
        yield from self._purpose(flow)
        yield from self._region(flow)
        entity, restriction = self._config.entities[flow.entity], flow.restriction
        own = restriction.purposes if restriction else []
        for name in self._origins[flow.entity] if flow.outbound else ():
            derived = self._config.entities[name].restriction
            if derived is not None and (others := sorted(set(derived.purposes) - set(own))):
                reason = f"{name} is computed only from records with consent for {others[0]!r}, for another flow."
                yield "purpose", f"{reason} Give {flow.name} that purpose too, or an entity of its own."
        if own and entity.sql and (not flow.deletes or getattr(flow.options, "mode", "") == "history"):
            reason = f"{flow.system} would keep what {entity.name} has computed from a person who withdraws consent."
            key, remedy = ("mode", 'mode = "history"') if flow.deletes else ("deletes", "deletes = false")
            yield key, f"{reason} Remove {remedy}."
        if own and entity.sql and flow.schedule:
            reason = f"A withdrawal of consent would not reach {entity.name} in {flow.system} before the next run."
            yield "schedule", f"{reason} Remove `schedule` from {flow.name}."
        if restriction is not None:
            yield from self._partitions(entity, restriction)
            yield from self._two_way(flow, restriction) if self._config.two_way(flow) else ()

    def _purpose(self, flow: Flow) -> Mistakes:
        config = self._config
        if flow.purpose and not flow.outbound:
            yield (
                "purpose",
                "`purpose` is for a flow that writes. Move it to the flow of the system that needs consent.",
            )
        elif flow.purpose and not flow.restriction:
            fellows = (each for each in config.flows_of(flow.system) if each.purpose == flow.purpose)
            if not any(self._people_of(each.entity) for each in fellows):
                yield "purpose", 'No entity of this flow has `consent`, or refers to one. Add consent = "FIELD" to it.'
        for purpose in flow.restriction.purposes if flow.restriction else ():
            for name in self._people_of(flow.entity):
                if isinstance(consent := config.entities[name].consent, dict) and purpose not in consent:
                    yield "purpose", f"`consent` of {name} has no field for {purpose!r}. It has {', '.join(consent)}."

    def _region(self, flow: Flow) -> Mistakes:
        region = _region_of(self._config.systems[flow.system])
        for name, rule in self._region_rules(flow):
            if not region:
                yield "pii", f"{name} has `regions`. Add the `region` of {flow.system} to [systems.{flow.system}]."
            elif region not in rule:
                yield "pii", f"Add {region!r} to `regions` of {name}, with true, false or a condition."

    def _partitions(self, entity: Entity, restriction: Restriction) -> Mistakes:
        for topic, applies in zip(TOPICS, (restriction.purposes, restriction.region), strict=True):
            family = self._lineage.ancestors(topic, entity.name) if applies else []
            if family[1:] and (divided := [name for name in family if self._config.entities[name].is_partitioned]):
                reason = f"{entity.name} cannot follow `{topic}` of {family[-1]}, since {divided[0]} has partitions."
                yield "entity", f"{reason} Give it a rule of its own, or {topic} = false."

    def _two_way(self, flow: Flow, restriction: Restriction) -> Mistakes:
        """The hub takes data out of a system in which it may have been entered."""
        config, key = self._config, "purpose" if restriction.purposes else "pii"
        flows = [each for each in config.flows_about(flow.entity) if each.link != flow.link and not each.dry_run]
        keepers = [each for each in flows if each.outbound and each.creates and config.two_way(each)]
        if restriction.purposes and all(each.restriction and each.restriction.purposes for each in keepers):
            reason = "Records without consent would be deleted in the only systems that have them."
            yield key, f'{reason} Leave one system with direction = "both" without a purpose.'
        has_personal_fields = config.entities[flow.entity].has_personal_fields
        if has_personal_fields and restriction.region and all(each.restriction or not each.pii for each in keepers):
            reason = "Personal fields would be cleared in the only systems that have them."
            yield key, f'{reason} One system with direction = "both" needs pii = true, and a region whose rule is true.'
        reader = next(each for each in config.flows_about(flow.entity) if each.link == flow.link and each.inbound)
        for name, field in flow.fields.items():
            is_read = name not in reader.write_only and name in (reader.map or flow.fields)
            is_lost = restriction.purposes and field.merge in (*ACCUMULATING, "ledger")
            if is_read and (is_lost or (restriction.region and field.pii and field.merge == "fww")):
                reason = f"With merge = {field.merge!r}, a removal in {flow.system} would change {name!r} everywhere."
                yield key, f"{reason} List the field in `write_only`."


def _region_of(system: System) -> str:
    """Where `region` is a key of the connector, as for SQS, it serves both."""
    return system.region or str(getattr(system.settings, "region", ""))


def _sources_of(config: HubConfig, entity: str) -> list[str]:
    with suppress(QueryError):  # `config/derived.py` reports it
        return [name for name in definition_of(config, entity).columns if name in config.entities]
    return []
