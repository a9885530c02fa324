"""Keeps the import paths of released modules that have moved.  The old path gives the very same module."""

from __future__ import annotations

import sys
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

# The old and the new path, below `crdtsync`.
MOVED = {
    "asgi": "listener.asgi",
    "bounds": "settings.bounds",
    "content_coding": "listener.content_coding",
    "durations": "settings.durations",
    "http_proxy": "settings.http_proxy",
    "hub.catalogue": "hub.kit.catalogue",
    "hub.codec": "hub.store.codec",
    "hub.compiled": "hub.store.compiled",
    "hub.config.choices": "hub.config.file",
    "hub.config.documents": "hub.commerce.orders.readers",
    "hub.config.mappers": "hub.commerce.flows",
    "hub.config.orders": "hub.commerce.orders.checks",
    "hub.config.shops": "hub.commerce.shops",
    "hub.connector_faults": "hub.kit.connector_faults",
    "hub.derived.feeds": "hub.stages.derived.outlet",
    "hub.edits.counts": "hub.commerce.stock.counts",
    "hub.edits.documents": "hub.commerce.stock.documents",
    "hub.edits.line_locations": "hub.commerce.stock.line_locations",
    "hub.edits.line_records": "hub.commerce.stock.line_records",
    "hub.edits.movements": "hub.commerce.stock.movements",
    "hub.connectors.ddl": "hub.connectors.sql.ddl",
    "hub.connectors.fences": "hub.connectors.sql.fences",
    "hub.connectors.log_progress": "hub.connectors.sql.log_progress",
    "hub.connectors.mysql.dialect": "hub.connectors.mysql.catalogue",
    "hub.connectors.mysql.epoch": "hub.connectors.mysql.identity",
    "hub.connectors.mysql.shares": "hub.connectors.mysql.snapshot",
    "hub.connectors.postgres.epoch": "hub.connectors.postgres.identity",
    "hub.connectors.postgres.progress": "hub.connectors.postgres.replication",
    "hub.connectors.postgres.services": "hub.connectors.postgres.checks",
    "hub.connectors.postgres.shares": "hub.connectors.postgres.snapshot",
    "hub.connectors.postgres.witness": "hub.connectors.postgres.lineage",
    "hub.connectors.row_owners": "hub.connectors.sql.row_owners",
    "hub.connectors.share_filter": "hub.connectors.sql.share_filter",
    "hub.connectors.sqlite.settings": "hub.connectors.sqlite",
    "hub.connectors.sqlite.shares": "hub.connectors.sqlite.scanning",
    "hub.connectors.table_modes": "hub.connectors.sql.table_modes",
    "hub.connectors.table_sources": "hub.connectors.sql.table_sources",
    "hub.expressions": "hub.kit.expressions",
    "hub.ids.customers": "hub.commerce.customers.pairing",
    "hub.inbound.collected": "hub.stages.inbound.streams",
    "hub.inbound.customers": "hub.commerce.customers.recognition",
    "hub.inbound.deletions": "hub.stages.inbound.rereads",
    "hub.inbound.documents": "hub.commerce.orders.stage",
    "hub.json_null": "hub.kit.json_null",
    "hub.jsontext": "hub.kit.jsontext",
    "hub.links.account": "hub.commerce.stock.account",
    "hub.mapping.elements": "hub.commerce.orders.elements",
    "hub.mapping.people": "hub.commerce.customers.people",
    "hub.mapping.shop_ids": "hub.commerce.orders.shop_ids",
    "hub.merge.shipment_lines": "hub.commerce.follower",
    "hub.operations.derivation": "hub.operations.why",
    "hub.operations.stamps": "hub.operations.sides",
    "hub.outbound.actions.lines": "hub.commerce.actions.lines",
    "hub.outbound.actions.planner": "hub.commerce.actions.planner",
    "hub.outbound.actions.starts": "hub.commerce.actions.starts",
    "hub.outbound.levels": "hub.commerce.stock.levels",
    "hub.outbound.ordered.documents": "hub.commerce.orders.together",
    "hub.outbound.unexplained": "hub.commerce.stock.unexplained",
    "hub.packed": "hub.kit.packed",
    "hub.pages": "hub.stages.core.pages",
    "hub.partitions.portions": "hub.stages.partitions.parcels",
    "hub.partitions.strays": "hub.runtime.partitions",
    "hub.pieces": "hub.store.pieces",
    "hub.pii": "hub.store.pii",
    "hub.pipeline": "hub.stages.core.pipeline",
    "hub.records.accounts": "hub.commerce.stock.accounts",
    "hub.records.lines": "hub.commerce.actions.line_index",
    "hub.records.lists": "hub.commerce.orders.states",
    "hub.records.posted": "hub.commerce.stock.posted",
    "hub.shares": "hub.kit.shares",
    "hub.spelling": "hub.kit.spelling",
    "hub.state": "hub.store.state",
    "hub.terms": "hub.kit.terms",
    "hub.units": "hub.kit.units",
    "hub.worker": "hub.runtime.tasks.worker",
    "keywords": "settings.keywords",
    "portable": "support.portable",
    "threads": "support.threads",
}
# The same for packages, which have moved with all their modules.
MOVED_PACKAGES = {
    "hub.commit": "hub.stages.commit",
    "hub.core": "hub.stages.core",
    "hub.derived": "hub.stages.derived",
    "hub.edits": "hub.stages.edits",
    "hub.gate": "hub.safety.gate",
    "hub.identity": "hub.safety.identity",
    "hub.ids": "hub.schema.ids",
    "hub.inbound": "hub.stages.inbound",
    "hub.kept": "hub.safety.kept",
    "hub.leases": "hub.runtime.leases",
    "hub.links": "hub.store.links",
    "hub.logs": "hub.store.logs",
    "hub.mapping": "hub.stages.mapping",
    "hub.merge": "hub.stages.merge",
    "hub.new_tables": "hub.schema.new_tables",
    "hub.outbound": "hub.stages.outbound",
    "hub.partitions": "hub.stages.partitions",
    "hub.privacy": "hub.safety.privacy",
    "hub.records": "hub.store.records",
    "hub.tables": "hub.schema.tables",
    "hub.tasks": "hub.runtime.tasks",
    "hub.tracing": "hub.runtime.tracing",
    "hub.triggers": "hub.schema.triggers",
    "hub.upkeep": "hub.runtime.upkeep",
    "hub.verification": "hub.safety.verification",
}
# What has moved since 0.5.0, whose paths the tables above give.
MOVED_SINCE = {
    "hub.extension": "hub.rules.extension",
    "hub.operations.plan.kinds": "hub.schema.dry_run.kinds",
    "hub.operations.plan.local_ids": "hub.schema.dry_run.local_ids",
    "hub.operations.plan.scratch": "hub.schema.dry_run.scratch",
    "hub.operations.plan.systems": "hub.schema.dry_run.systems",
    "hub.runtime.lifecycle.copies": "hub.store.first_copies",
    "hub.runtime.roles": "hub.rules.roles",
    "hub.runtime.tasks.feeds": "hub.store.feeds",
    "hub.runtime.tasks.worker": "hub.stages.core.worker",
    "hub.runtime.tracing.context": "hub.kit.trace_context",
    "hub.runtime.tracing.settings": "hub.config.tracing",
    "hub.safety.gate.claims": "hub.records.claims",
    "hub.safety.gate.effects": "hub.kit.effects",
    "hub.safety.gate.gatekeeper": "hub.safety.withheld.gatekeeper",
    "hub.safety.gate.policy": "hub.kit.gate_policy",
    "hub.safety.gate.preview": "hub.safety.withheld.preview",
    "hub.safety.gate.review": "hub.safety.withheld.review",
    "hub.safety.identity.guard": "hub.stages.core.identity_guard",
    "hub.safety.identity.restores": "hub.stages.core.restores",
    "hub.safety.privacy.changes": "hub.stages.outbound.screened_changes",
    "hub.safety.privacy.derived": "hub.stages.derived.consent",
    "hub.safety.privacy.dues": "hub.stages.outbound.screened_dues",
    "hub.safety.privacy.lineage": "hub.config.lineage",
    "hub.safety.privacy.rules": "hub.config.restrictions",
    "hub.safety.verification.budget": "hub.tasks.budget",
    "hub.schema.tables.uncopied": "hub.rules.uncopied",
    "hub.schema.triggers.keeper": "hub.schema.trigger_keeper",
    "hub.stages.core.pages": "hub.mapping.pages",
    "hub.stages.merge.flow_conflicts": "hub.records.flow_conflicts",
    "hub.store.codec": "hub.kit.codec",
    "hub.store.compiled": "hub.kit.compiled",
}
PACKAGES_MOVED_SINCE = {
    "hub.operations.plan": "hub.runtime.plan",
    "hub.operations.removal": "hub.runtime.removal",
    "hub.operations.setup": "hub.schema.setup",
    "hub.runtime.leases": "hub.connectors.leases",
    "hub.runtime.lifecycle": "hub.tasks.lifecycle",
    "hub.runtime.tasks": "hub.tasks",
    "hub.runtime.tracing": "hub.stages.tracing",
    "hub.safety.gate": "hub.stages.gate",
    "hub.safety.identity": "hub.rules.identity",
    "hub.safety.kept": "hub.stages.kept",
    "hub.safety.privacy": "hub.rules.privacy",
    "hub.schema.ids": "hub.rules.ids",
    "hub.schema.migrations": "hub.rules.migrations",
    "hub.schema.triggers": "hub.rules.triggers",
    "hub.stages.mapping": "hub.mapping",
    "hub.store.records": "hub.records",
}
# What has moved since 0.6.0, whose paths the last two tables give.
MOVED_LAST = {
    "hub.connectors.sqlite.folder_events": "support.portable.folder_events",
    "hub.rules.ids.restores": "hub.recovery.reused_ids",
    "hub.rules.migrations.refills": "hub.recovery.refills",
    "hub.safety.verification.forgotten_rows": "hub.recovery.forgotten_rows",
    "hub.safety.verification.loads": "hub.recovery.loads",
    "hub.safety.verification.questions": "hub.recovery.questions",
    "hub.safety.verification.rollbacks": "hub.recovery.rollbacks",
    "hub.safety.verification.unmerged_edits": "hub.recovery.unmerged_edits",
    "hub.stages.core.restores": "hub.recovery.restored_hub",
    "hub.stages.edits.forgotten_increments": "hub.recovery.forgotten_increments",
    "hub.stages.edits.recovery": "hub.recovery.rows",
    "hub.stages.edits.restores": "hub.recovery.reverted",
    "hub.stages.inbound.gaps": "hub.recovery.gaps",
    "hub.stages.merge.counter_totals": "hub.recovery.counter_totals",
    "hub.stages.merge.doubted_counts": "hub.recovery.doubted_counts",
    "hub.stages.merge.undated": "hub.recovery.undated",
    "storage.util.malloc": "support.portable.allocators",
    "support.allocators": "support.portable.allocators",
    "support.epoll": "support.portable.epoll",
}


def new_path(old: str) -> str | None:
    """Return where a module is now, or None if it has not moved.  Both paths are below `crdtsync`."""
    new = _follow(_follow(old, MOVED, MOVED_PACKAGES), MOVED_SINCE, PACKAGES_MOVED_SINCE)
    new = MOVED_LAST.get(new, new)
    return None if new == old else new


def _follow(path: str, modules: dict[str, str], packages: dict[str, str]) -> str:
    if path in modules:
        return modules[path]
    for package, moved in packages.items():
        if path == package or path.startswith(package + "."):
            return moved + path.removeprefix(package)
    return path


class MovedModules:
    """A finder and loader, which `crdtsync/__init__.py` asks for the modules that Python does not find."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        package, _, inner = name.partition(".")
        if package != "crdtsync":
            return None
        if (new := new_path(inner)) is not None and (found := find_spec(f"crdtsync.{new}")) is not None:
            is_package = found.submodule_search_locations is not None and inner not in MOVED
            return ModuleSpec(name, self, is_package=is_package, loader_state=found.name)  # type: ignore[arg-type]
        was_a_package = any(old.startswith(inner + ".") for old in MOVED)
        return ModuleSpec(name, None, is_package=True) if was_a_package else None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        """The import system returns what `sys.modules` has afterwards.

        An old package only forwards its names.  With the new one's path, Python would load its modules a second time.
        """
        assert module.__spec__ is not None
        new = import_module(module.__spec__.loader_state)
        if module.__spec__.submodule_search_locations is None:
            sys.modules[module.__name__] = new
        else:
            vars(module).update(__getattr__=partial(getattr, new), __doc__=new.__doc__)
