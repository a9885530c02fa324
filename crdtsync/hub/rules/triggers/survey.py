"""Reads the triggers of a system and, if it has any, those of the systems whose changes it gets."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import cache

from crdtsync.hub.config.checks import StoredNotes, connector_can
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.kit.triggers import Trigger
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.rules.triggers.migrations import is_being_migrated
from crdtsync.hub.rules.triggers.sides import Side
from crdtsync.hub.rules.triggers.verdicts import Judge, Verdict
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.first_copies import has_had_first_copy
from crdtsync.hub.store.state import State

UNREAD = object()  # in place of a version
WITH_TWINS = "triggers with twins"  # a note: the labels of the last verdicts with `has_twin`


def is_written_database(config: HubConfig, system: str) -> bool:
    is_written = any(flow.outbound and not flow.dry_run for flow in config.whole.flows_of(system))
    return is_written and _has_triggers(config, system)


def _has_triggers(config: HubConfig, system: str) -> bool:
    """A user's own connector may have an attribute `triggers` that means something else."""
    return is_database(config, system) and connector_can(config, system, "triggers")


def copied_tables(config: HubConfig, model: str, copy: str) -> set[str]:
    """Those that the hub creates with their triggers, if they are missing."""
    tables = {flow.resource for flow in config.flows_of(copy) if flow.table_like == model and flow.schema == "whole"}
    is_alike = tables and connector_class(config.systems[model].type) is connector_class(config.systems[copy].type)
    return tables if is_alike else set()


class Reading:
    """What a database's triggers were when it was last asked."""

    def __init__(self, flows: list[Flow]) -> None:
        self.flows, self.version = flows, UNREAD
        self.triggers: list[Trigger] = []
        self.lacking_privilege = ""

    def refresh(self, connector: Connector, *, in_any_case: bool) -> bool:
        """Returns whether it has read them again."""
        found = connector.triggers()
        if (version := found.version()) == self.version and not in_any_case:
            return False
        self.triggers = found.read(list(dict.fromkeys(flow.resource for flow in self.flows)))
        self.version, self.lacking_privilege = version, found.lacking_privilege()
        return True


class Origin:
    """It is another database.  While that is down or its node is away, its last reading counts."""

    def __init__(self, config: HubConfig, store: State | None, name: str) -> None:
        self._config, self.name, self.description = config, name, Description(config, store, name)
        self.reading, self.failure = Reading(config.flows_of(name)), ""
        self._is_described = False  # as of the reading, since a description can arrive before the verdicts

    @property
    def has_news(self) -> bool:
        """Whether another node has described it since the last `refresh`."""
        return not self.description.is_reached and self.description.stamp != self.reading.version

    def refresh(self, *, in_any_case: bool = False) -> bool:
        """Returns whether its triggers may have changed."""
        try:
            version = self.description.triggers_version()
            if has_changed := version != self.reading.version or in_any_case:
                self._read_triggers()
            self.reading.version, self.failure = version, ""
        except Unavailable as error:
            self.close()
            has_changed, self.failure = False, str(error)
        return has_changed

    def _read_triggers(self) -> None:
        if (found := self.description.triggers_if_known()) is not None:
            self.reading.triggers, self.reading.lacking_privilege = found
            self._is_described = self.description.is_known

    def retry(self) -> bool:
        """After a failure.  Returns whether it answers again."""
        self.refresh()
        return not self.failure

    def has_rows(self, flow: Flow) -> bool:
        with suppress(Unavailable):
            return bool(self.failure or self.description.may_have_rows(flow))
        return True

    def side(self, coming: Sequence[Trigger]) -> Side:
        """`coming`: triggers that the hub copies to it with their tables, unless it has those."""
        is_hidden = bool(self.reading.lacking_privilege) or not self._is_described
        describe = cache(self._table)
        copies = [each for each in coming if describe(each.table) is None]
        models = {flow.table_like for flow in self.reading.flows} - {""}
        copied = {table for model in models for table in copied_tables(self._config, model, self.name)}

        def awaits_copy(table: str) -> bool:
            with suppress(Unavailable):
                return table in copied and describe(table) is None
            return False

        triggers = [*self.reading.triggers, *copies]
        return Side(
            self.name,
            self.reading.flows,
            triggers,
            describe,
            is_hidden=is_hidden,
            is_described=self._is_described,
            awaits_copy=awaits_copy,
        )

    def _table(self, resource: str) -> TableDefinition | None:
        """Raises Unavailable."""
        if self.failure:
            raise Unavailable(f"The tables of {self.name} cannot be looked at. {self.failure}")
        try:
            return self.description.table(resource)
        except Unavailable as error:
            self.close()
            self.failure = str(error)
            raise

    def close(self) -> None:
        self.description.close()


class Survey:
    """For one database that the hub writes.  It changes nothing."""

    def __init__(self, config: HubConfig, store: State | None, system: str) -> None:
        """Without a `store`, it judges as at a first start."""
        self._config, self._store, self._system = config.whole, store, system
        self._running = config  # a partition has names of its own
        self.is_provisional = False  # one of the last verdicts holds only until a migration has been followed
        self._own_flows = {flow.name for flow in config.flows}  # of the others, another hub makes the first copy
        self.reading = Reading(self._config.flows_of(system))
        entities = {flow.entity for flow in self.reading.flows if flow.outbound}
        readers = (flow for flow in self._config.flows if flow.inbound and flow.entity in entities)
        # The other sites' tables are copies of the office's, which stand for them.
        names = sorted({flow.system for flow in readers} - {system, *config.unseen_sites})
        databases = [name for name in names if _has_triggers(self._config, name)]
        self.origins = [Origin(self._config, store, name) for name in databases]
        self._unread_sides = [Side(name, self._config.flows_of(name)) for name in names if name not in databases]
        self._had_rows: dict[str, bool] = {}  # by flow, whether its first copy had any rows to copy
        self._copying: list[Flow] = []  # those whose first copy has decided a verdict

    @property
    def is_waiting(self) -> bool:
        """Whether the verdicts may change when a first copy ends, or when an origin answers again."""
        has_news = bool(self.reading.triggers) and any(origin.has_news for origin in self.origins)
        return has_news or bool(self._copying) or any(origin.failure for origin in self.origins)

    def refresh(self, connector: Connector, *, in_any_case: bool = False) -> bool:
        """Returns whether the verdicts may have changed.  It leaves out the origins that have failed."""
        has_changed = self.reading.refresh(connector, in_any_case=in_any_case)
        return self.refresh_origins(in_any_case=in_any_case) or has_changed

    def refresh_origins(self, *, in_any_case: bool = False) -> bool:
        """Do the part of `refresh` that does not ask the database itself."""
        changes = [any(map(self._has_copied, self._copying))]
        if self.reading.triggers:
            changes += [origin.refresh(in_any_case=in_any_case) for origin in self.origins if not origin.failure]
        return any(changes)

    def verdicts(self, connector: Connector, *, after_copies: bool = False) -> list[Verdict]:
        """Raises Unavailable if they depend on a system that cannot be asked.

        `after_copies`: as they will be once the hub has copied the triggers to new databases.
        """
        self._copying, self.is_provisional = [], False
        if not self.reading.triggers:
            return []
        with ExitStack() as looks:
            for origin in self.origins:
                looks.enter_context(origin.description.one_look())
            return self._verdicts(connector, after_copies=after_copies)

    def _verdicts(self, connector: Connector, *, after_copies: bool) -> list[Verdict]:
        side = Side(self._system, self.reading.flows, self.reading.triggers, cache(connector.catalogue().table))
        others = [each.side(self._copied_to(each.name) if after_copies else ()) for each in self.origins]
        others += self._unread_sides
        chosen = self._config.systems[self._system].triggers
        has_own_tables: Callable[[], bool] = cache(lambda: any(self._own_tables(connector, side)))
        had_twins = set(StoredNotes(self._store, self._system).get(WITH_TWINS) or ()) if self._store else set()
        verdicts = Judge(side, others, chosen, had_twins, self._is_copying, has_own_tables).verdicts()
        unread = (origin for origin in self.origins if origin.reading.version is UNREAD)
        is_in_doubt = any(
            each.reason and not each.is_optional and each.trigger.label not in chosen for each in verdicts
        )
        for origin in unread if is_in_doubt else ():
            raise Unavailable(f"The triggers of {origin.name} cannot be looked at. {origin.failure}")
        return [self._with_guard_kept(each, side, others, had_twins) for each in verdicts]

    def _with_guard_kept(self, verdict: Verdict, side: Side, others: list[Side], had_twins: set[str]) -> Verdict:
        """Return the verdict, unless it would take a guard out in the middle of a migration."""
        trigger, chosen = verdict.trigger, self._config.systems[self._system].triggers
        if self._store is None or verdict.needs_guard or not trigger.is_guarded or trigger.label in chosen:
            return verdict
        if not is_being_migrated(self._running, self._store, verdict, side, others):
            return verdict
        self.is_provisional, has_twin = True, trigger.label in had_twins
        reason, tables = "its tables are being migrated", verdict.set_off_by
        return Verdict(trigger, True, reason, set_off_by=tables, has_twin=has_twin, is_optional=verdict.is_optional)

    def _copied_to(self, system: str) -> list[Trigger]:
        tables = copied_tables(self._config, self._system, system)
        return [each for each in self.reading.triggers if each.table in tables]

    def _own_tables(self, connector: Connector, side: Side) -> Iterator[bool]:
        return (
            each.name not in side.writers and "view" not in each.unsupported for each in connector.catalogue().tables()
        )

    def _has_copied(self, flow: Flow) -> bool:
        return self._store is not None and has_had_first_copy(self._store, flow)

    def _is_copying(self, flow: Flow) -> bool:
        model = self._config.model_of(flow) if flow.table_like and flow.name in self._own_flows else None
        if model is None or self._has_copied(flow):
            return False
        if flow.name not in self._had_rows:
            self._had_rows[flow.name] = any(each.has_rows(model) for each in self.origins if each.name == model.system)
        self._copying += [flow] if self._had_rows[flow.name] else []
        return self._had_rows[flow.name]

    def close(self) -> None:
        for origin in self.origins:
            origin.close()
