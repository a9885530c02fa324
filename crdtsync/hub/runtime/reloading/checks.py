"""Finds what is wrong with a file before a running hub ends any task for it.  Nothing here writes."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from crdtsync.errors import ConfigError, CrdtsyncError
from crdtsync.hub.config.file import UNSET_VARIABLE, Loaded, load_again, parse
from crdtsync.hub.config.routes import compile_routes
from crdtsync.hub.operations.partitions import in_partition
from crdtsync.hub.records.counter_forms import sums_of
from crdtsync.hub.records.stored import has_values
from crdtsync.hub.rules.ids.origins import check_origins
from crdtsync.hub.runtime import counters, reconfiguration
from crdtsync.hub.runtime.coordination import coordination_for
from crdtsync.hub.spec import Field, HubConfig
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.partitions import layout
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

BY_THE_PROGRAM = "The program has to call Hub.reload(config), or start the hub again."


def read_file(running: HubConfig) -> HubConfig:
    """Return the hub's file as it is now.  Raises ConfigError."""
    if not isinstance(running.written, Loaded):
        raise ConfigError("The program that runs this hub has not loaded it from a file.", hint=BY_THE_PROGRAM)
    if _has_settings_of_program(running):
        text = f"The program that runs this hub has changed the settings of {running.path}, which a reload would undo."
        raise ConfigError(text, hint=BY_THE_PROGRAM)
    try:
        return load_again(running)
    except ConfigError as error:
        if UNSET_VARIABLE not in error.message:
            raise
        hint = "A hub has the variables of its own process, so a new one needs a restart."
        raise ConfigError(error.message, hint=hint) from None


def _has_settings_of_program(running: HubConfig) -> bool:
    assert running.written is not None
    with suppress(ConfigError):  # a file that the old text names may have gone since
        as_written = parse(running.written.text, running.path, running.written.environment)
        return (as_written.hub, as_written.systems) != (running.hub, running.systems)
    return False


def check_bucket(running: HubConfig, file: HubConfig) -> None:
    """Raises ConfigError."""
    if file.hub.bucket != running.hub.bucket:
        raise ConfigError(
            f"{file.where('hub', 'bucket')}: `bucket` cannot change while the hub runs, since its state is in "
            f"{running.hub.bucket!r}.",
            hint="Put it back. A restart with another bucket starts a new hub, which knows none of the records.",
        )


def check_state(store: State, running: HubConfig, file: HubConfig, partitions_max: int) -> None:
    """Raise the ConfigError that a start with this file would.  The node has started with `partitions_max`."""
    pipeline = Pipeline(store.node, layout.main_part(file))
    reconfiguration.check(pipeline)
    if not file.site:
        check_origins(pipeline.config, store)
    for name, entity in file.entities.items():
        if entity.is_partitioned and entity.partitions > partitions_max:
            started = f"with {partitions_max}" if partitions_max else "without any"
            raise ConfigError(
                f"{file.where('entities', name, 'partitions')}: `partitions` cannot grow to {entity.partitions} while "
                f"the hub runs, since the node has started {started}.",
                hint="Restart the node with this file.",
            )
        if entity.is_partitioned and name in running.entities:
            _check_partitions(store, running, file, name)
    if has_other_coordination(running, file):
        coordination_for(store, file)


def _check_partitions(store: State, running: HubConfig, file: HubConfig, entity: str) -> None:
    before = {name: (field.merge, field.pii) for name, field in running.entities[entity].fields.items()}
    for field, refusal in reconfiguration.forbidden_changes(file, entity, before):
        if _ask_partitions(store, file, has_values, entity, field):
            raise refusal
    new, part = file.entities[entity], layout.part_of(file, 0)
    for field in sorted(sums_of(running.entities[entity]) ^ sums_of(new)):
        routes = compile_routes(part, Cipher.of(part))
        reason = counters.obstacle_in_setup(part, routes, store, new, new.fields.get(field, Field()))
        reason = reason or _ask_partitions(store, file, counters.obstacle_in_values, entity, field)
        if reason and _ask_partitions(store, file, has_values, entity, field):
            raise counters.refusal(file, new, field, reason)


def _ask_partitions(store: State, file: HubConfig, question: Callable[..., Any], entity: str, field: str) -> Any:
    """Return the first answer about a field's data that is true, or None.  Raises ConfigError."""
    for number in range(file.entities[entity].partitions):
        try:
            if answer := in_partition(store, number, question, entity, field):
                return answer
        except CrdtsyncError as error:
            text = f"{file.where('entities', entity, 'fields', field)}: Partition {number} cannot say whether"
            raise ConfigError(f"{text} `{field}` has data. {error.message}") from None
    return None


def has_other_coordination(running: HubConfig, file: HubConfig) -> bool:
    """Whether the node has to give its roles up, and take them by the new settings."""
    old, new = ((each.coordination, each.leases, each.failover_after) for each in (running.hub, file.hub))
    return old != new
