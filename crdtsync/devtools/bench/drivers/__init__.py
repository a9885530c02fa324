"""Drivers: one module per measurement, each with `Params`, `UNITS`, `measure` and `verify`. See `sample.Driver`."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, cast

from crdtsync.errors import ConfigError

if TYPE_CHECKING:
    from crdtsync.devtools.bench.sample import Driver

DRIVERS = {
    "curves": "crdtsync.devtools.bench.drivers.curves",
    "micro": "crdtsync.devtools.bench.drivers.micro",
    "ycsb": "crdtsync.devtools.bench.drivers.ycsb",
    "catchup": "crdtsync.devtools.bench.drivers.catchup",
    "footprint": "crdtsync.devtools.bench.drivers.footprint",
    "lifetime": "crdtsync.devtools.bench.drivers.lifetime",
    "cluster": "crdtsync.devtools.bench.drivers.cluster",
    "gossip": "crdtsync.devtools.bench.drivers.gossip",
    "merging": "crdtsync.devtools.bench.drivers.merge",
    "sizes": "crdtsync.devtools.bench.drivers.sizes",
    "visibility": "crdtsync.devtools.bench.drivers.visibility",
    "wire": "crdtsync.devtools.bench.drivers.wire",
    "calling": "crdtsync.devtools.bench.drivers.remote_calls",
    "paced": "crdtsync.devtools.bench.drivers.paced",
    "bulk": "crdtsync.devtools.bench.drivers.bulk",
    "counting": "crdtsync.devtools.bench.drivers.hot_counters",
    "filling": "crdtsync.devtools.bench.drivers.distinct_keys",
    "sustaining": "crdtsync.devtools.bench.drivers.sustained",
    "committing": "crdtsync.devtools.bench.drivers.durable_writes",
    "record_writes": "crdtsync.devtools.bench.drivers.record_writes",
    "record_load": "crdtsync.devtools.bench.drivers.record_load",
    "record_join": "crdtsync.devtools.bench.drivers.record_join",
    "large_store": "crdtsync.devtools.bench.drivers.large_store",
    "record_feed": "crdtsync.devtools.bench.drivers.record_feed",
    "record_mix": "crdtsync.devtools.bench.drivers.record_mix",
    "expiring_keys": "crdtsync.devtools.bench.drivers.expiring_keys",
    "queries": "crdtsync.devtools.bench.drivers.queries",
    "indexed_writes": "crdtsync.devtools.bench.drivers.indexed_writes",
    "register_reads": "crdtsync.devtools.bench.drivers.register_reads",
    "register_writes": "crdtsync.devtools.bench.drivers.register_writes",
    "counter_calls": "crdtsync.devtools.bench.drivers.counter_calls",
    "worker_calls": "crdtsync.devtools.bench.drivers.worker_calls",
    "verbs": "crdtsync.devtools.bench.drivers.verbs",
    "redis_commands": "crdtsync.devtools.bench.drivers.redis_commands",
    "redis_scripts": "crdtsync.devtools.bench.drivers.redis_scripts",
    "hub_changes": "crdtsync.devtools.bench.drivers.hub_changes",
    "hub_tables": "crdtsync.devtools.bench.drivers.hub_tables",
    "hub_derived": "crdtsync.devtools.bench.drivers.hub_derived",
    "hub_many_tables": "crdtsync.devtools.bench.drivers.hub_many_tables",
    "hub_shop_copy": "crdtsync.devtools.bench.drivers.hub_shop_copy",
    "hub_shop_changes": "crdtsync.devtools.bench.drivers.hub_shop_changes",
    "hub_recovery": "crdtsync.devtools.bench.drivers.hub_recovery",
    "hub_balances": "crdtsync.devtools.bench.drivers.hub_balances",
    "hub_branches": "crdtsync.devtools.bench.drivers.hub_branches",
    "hub_busy_sites": "crdtsync.devtools.bench.drivers.hub_busy_sites",
    "hub_sites": "crdtsync.devtools.bench.drivers.hub_sites",
    "hub_far_rentals": "crdtsync.devtools.bench.drivers.hub_far_rentals",
    "hub_far_tables": "crdtsync.devtools.bench.drivers.hub_far_tables",
    "hub_stock": "crdtsync.devtools.bench.drivers.hub_stock",
    "hub_features": "crdtsync.devtools.bench.drivers.hub_features",
    "hub_size": "crdtsync.devtools.bench.drivers.hub_size",
    "hub_latency": "crdtsync.devtools.bench.drivers.hub_latency",
    "hub_verification": "crdtsync.devtools.bench.drivers.hub_verification",
    "hub_webhooks": "crdtsync.devtools.bench.drivers.hub_webhooks",
    "hub_backfill": "crdtsync.devtools.bench.drivers.hub_backfill",
}


def driver(name: str) -> Driver:
    """Import a driver by name. Raises ConfigError for an unknown name."""
    if name not in DRIVERS:
        raise ConfigError(f"There is no driver {name!r}; choose from {', '.join(sorted(DRIVERS))}.")
    return cast("Driver", import_module(DRIVERS[name]))
