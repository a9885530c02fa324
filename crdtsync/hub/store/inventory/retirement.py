"""The row which says that `hub remove` has begun to take the whole hub out.  No hub runs with this state again."""

from __future__ import annotations

from crdtsync.errors import ConfigError
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.inventory import former_places, removed_sites, usage
from crdtsync.hub.store.state import State

RETIRED = state.ROOT + "inventory/retired"  # when that began


def is_retired(store: State) -> bool:
    return store.rows.get(RETIRED) is not None


def retire(store: State) -> None:
    if not is_retired(store):
        store.rows.put(RETIRED, store.clock.time())
    store.rows.delete(state.CHECKED)  # or the nodes would go on noting calls that no hub reads
    store.node.sync()


def explanation(store: State) -> str:
    """For the status and for a start that is refused."""
    if sites.load(store, store.writer) is not None:
        return f"The hub was removed at the office. {removed_sites.CLEAN_UP}"
    waiting = [name for name, each in usage.load_all(store).items() if not each.is_removed]
    waiting += [each.label for each in former_places.load_all(store) if not each.usage.is_removed]
    if waiting:
        return (
            f"The hub is being removed, and is still in {', '.join(waiting)}. Repeat `crdtsync hub remove` to finish."
        )
    return "The hub was removed. To keep the systems in step again, start it in an empty directory."


def refuse_what_was_removed(config: HubConfig, store: State) -> None:
    """Call it before a file is used with this state.  Raises ConfigError."""
    if is_retired(store):
        raise ConfigError(explanation(store), hint="Without --hub, this node starts as a store alone.", changed="")
    if removed_sites.is_this_node(store, removed_sites.systems_of(config, store.writer)):
        raise ConfigError(removed_sites.explanation(store.writer), hint=removed_sites.CLEAN_UP, changed="")
    invited = config.sites.names if config.sites else ()  # these get a former name only with its database
    for name in (name for name in config.systems if name not in invited):
        if config.flows_of(name) and (before := usage.load(store, name)) is not None and before.has_lost_ids:
            raise ConfigError(
                f"{config.where('systems', name)}: {name} was removed together with its local ids, so its rows would "
                "be doubled. Give the system another name, and its rows are paired again.",
                changed="",
            )
