"""Adapters for the measured systems: crdtsync and its peers. A peer that is not installed is skipped."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any, cast

from crdtsync.errors import ConfigError

if TYPE_CHECKING:
    from crdtsync.devtools.bench.adapters.base import Adapter

ADAPTERS = {
    "crdtsync": ("crdtsync.devtools.bench.adapters.embedded", "Embedded"),
    "crdtsync-batches": ("crdtsync.devtools.bench.adapters.embedded", "EmbeddedBatches"),
    "crdtsync-columns": ("crdtsync.devtools.bench.adapters.embedded", "EmbeddedColumns"),
    "crdtsync-elements": ("crdtsync.devtools.bench.adapters.embedded", "EmbeddedElements"),
    "crdtsync-each": ("crdtsync.devtools.bench.adapters.embedded", "EmbeddedEach"),
    "crdtsync-turns": ("crdtsync.devtools.bench.adapters.embedded", "EmbeddedRoundRobin"),
    "crdtsync-cold": ("crdtsync.devtools.bench.adapters.embedded", "EmbeddedCold"),
    "crdtsync-remote": ("crdtsync.devtools.bench.adapters.remote", "RemoteNode"),
    "grpc-empty": ("crdtsync.devtools.bench.adapters.remote", "EmptyCall"),
    "crdtsync-store": ("crdtsync.devtools.bench.adapters.delta_apply", "StoreDeltas"),
    "crdtsync-pair": ("crdtsync.devtools.bench.adapters.pairs", "NodePair"),
    "redis-pair": ("crdtsync.devtools.bench.adapters.pairs", "RedisPair"),
    "crdtsync-joined": ("crdtsync.devtools.bench.adapters.catch_up", "NodeJoined"),
    "redis-joined": ("crdtsync.devtools.bench.adapters.catch_up", "RedisJoined"),
    "crdtsync-cluster": ("crdtsync.devtools.bench.adapters.clusters", "NodeCluster"),
    "loro-cluster": ("crdtsync.devtools.bench.adapters.clusters", "LoroCluster"),
    "crdtsync-sim": ("crdtsync.devtools.bench.adapters.simulated", "Simulated"),
    "fdatasync": ("crdtsync.devtools.bench.adapters.raw_disk", "Fdatasync"),
    "lmdb": ("crdtsync.devtools.bench.adapters.lmdb_raw", "Lmdb"),
    "lmdb-rows": ("crdtsync.devtools.bench.adapters.lmdb_raw", "LmdbRows"),
    "lmdb-size": ("crdtsync.devtools.bench.adapters.lmdb_raw", "LmdbSize"),
    "sqlite": ("crdtsync.devtools.bench.adapters.sqlite", "Sqlite"),
    "redis": ("crdtsync.devtools.bench.adapters.redis_server", "Redis"),
    "redis-pipelined": ("crdtsync.devtools.bench.adapters.redis_server", "RedisPipelined"),
    "redis-always": ("crdtsync.devtools.bench.adapters.redis_server", "RedisAlways"),
    "redis-driven": ("crdtsync.devtools.bench.adapters.redis_server", "RedisDriven"),
    "sqlite-normal": ("crdtsync.devtools.bench.adapters.sqlite", "SqliteNormal"),
    "redis-everysec": ("crdtsync.devtools.bench.adapters.redis_server", "RedisEverysec"),
    "crdtsync-redis": ("crdtsync.devtools.bench.adapters.redis_protocol", "NodeForRedis"),
    "redis-appending": ("crdtsync.devtools.bench.adapters.redis_protocol", "RedisAppending"),
    "nats": ("crdtsync.devtools.bench.adapters.nats_kv", "NatsKv"),
    "etcd": ("crdtsync.devtools.bench.adapters.etcd_kv", "Etcd"),
    "crdts": ("crdtsync.devtools.bench.adapters.crdts_objects", "Crdts"),
    "pycrdt": ("crdtsync.devtools.bench.adapters.pycrdt_doc", "Pycrdt"),
    "loro": ("crdtsync.devtools.bench.adapters.loro_doc", "Loro"),
    "crdtsync-records": ("crdtsync.devtools.bench.adapters.records", "EmbeddedRecords"),
    "sqlite-records": ("crdtsync.devtools.bench.adapters.records", "SqliteRecords"),
    "crdtsync-short-records": ("crdtsync.devtools.bench.adapters.short_records", "EmbeddedShortRecords"),
    "sqlite-short-records": ("crdtsync.devtools.bench.adapters.short_records", "SqliteShortRecords"),
    "crdtsync-products": ("crdtsync.devtools.bench.adapters.products", "EmbeddedProducts"),
    "crdtsync-indexed": ("crdtsync.devtools.bench.adapters.products", "IndexedProducts"),
    "crdtsync-products-10x": ("crdtsync.devtools.bench.adapters.products", "ManyProducts"),
    "sqlite-products": ("crdtsync.devtools.bench.adapters.products", "SqliteProducts"),
    "crdtsync-registers": ("crdtsync.devtools.bench.adapters.registers", "EmbeddedRegisters"),
    "crdtsync-watched": ("crdtsync.devtools.bench.adapters.registers", "EmbeddedWatched"),
    "lmdb-msgspec": ("crdtsync.devtools.bench.adapters.registers", "LmdbValues"),
    "crdtsync-counters": ("crdtsync.devtools.bench.adapters.counters", "EmbeddedCounters"),
    "loro-counters": ("crdtsync.devtools.bench.adapters.counters", "LoroCounters"),
    "crdtsync-shared": ("crdtsync.devtools.bench.adapters.sessions", "SharedSessions"),
    "redis-sessions": ("crdtsync.devtools.bench.adapters.sessions", "RedisSessions"),
    "crdtsync-verbs-embedded": ("crdtsync.devtools.bench.adapters.interfaces", "EmbeddedCalls"),
    "crdtsync-verbs-shared": ("crdtsync.devtools.bench.adapters.interfaces", "SharedCalls"),
    "crdtsync-verbs-asyncio": ("crdtsync.devtools.bench.adapters.interfaces", "AsyncioCalls"),
    "crdtsync-verbs-grpc": ("crdtsync.devtools.bench.adapters.interfaces", "GrpcCalls"),
    "crdtsync-verbs-http": ("crdtsync.devtools.bench.adapters.interfaces", "HttpCalls"),
    "crdtsync-verbs-redis": ("crdtsync.devtools.bench.adapters.interfaces", "RedisCalls"),
    "crdtsync-verbs-django": ("crdtsync.devtools.bench.adapters.interfaces", "DjangoCalls"),
    "crdtsync-verbs-django-asyncio": ("crdtsync.devtools.bench.adapters.interfaces", "AsyncDjangoCalls"),
    "hub-postgres": ("crdtsync.devtools.bench.adapters.hubs", "PostgresToStore"),
    "hub-postgres-redis": ("crdtsync.devtools.bench.adapters.hubs", "PostgresToRedis"),
    "hub-one-way": ("crdtsync.devtools.bench.adapters.table_copies", "HubOneWay"),
    "hub-verifying": ("crdtsync.devtools.bench.adapters.table_copies", "HubVerifying"),
    "hub-two-way": ("crdtsync.devtools.bench.adapters.table_copies", "HubTwoWay"),
    "hub-two-workers": ("crdtsync.devtools.bench.adapters.table_copies", "HubTwoWorkers"),
    "hub-two-workers-apart": ("crdtsync.devtools.bench.adapters.table_copies", "HubTwoWorkersApart"),
    "hub-kinds-one-way": ("crdtsync.devtools.bench.adapters.change_kinds", "KindsOneWay"),
    "hub-kinds-two-way": ("crdtsync.devtools.bench.adapters.change_kinds", "KindsTwoWay"),
    "hub-minimal-one-way": ("crdtsync.devtools.bench.adapters.change_kinds", "MinimalOneWay"),
    "hub-minimal-two-way": ("crdtsync.devtools.bench.adapters.change_kinds", "MinimalTwoWay"),
    "hub-delta": ("crdtsync.devtools.bench.adapters.delta_lake", "HubToDelta"),
    "hub-pgbench": ("crdtsync.devtools.bench.adapters.bank", "HubBank"),
    "hub-mariadb": ("crdtsync.devtools.bench.adapters.mariadb", "HubFromMariaDB"),
    "postgres-replication": ("crdtsync.devtools.bench.adapters.table_copies", "LogicalReplication"),
    "hub-plain": ("crdtsync.devtools.bench.adapters.catalogue", "PlainCatalogue"),
    "hub-derived": ("crdtsync.devtools.bench.adapters.catalogue", "DerivedCatalogue"),
    "hub-derived-10x": ("crdtsync.devtools.bench.adapters.catalogue", "LargeDerivedCatalogue"),
    "hub-tables-1x": ("crdtsync.devtools.bench.adapters.many_tables", "ManyTables"),
    "hub-tables-10x": ("crdtsync.devtools.bench.adapters.many_tables", "TenTimesTheTables"),
    "hub-shop-one-way": ("crdtsync.devtools.bench.adapters.shop_copies", "HubShopOneWay"),
    "hub-shop-two-way": ("crdtsync.devtools.bench.adapters.shop_copies", "HubShopTwoWay"),
    "hub-shop-counter": ("crdtsync.devtools.bench.adapters.shop_copies", "HubShopWithCounter"),
    "hub-shop-to-mariadb": ("crdtsync.devtools.bench.adapters.shop_copies", "HubShopToMariaDB"),
    "hub-shop-to-sqlite": ("crdtsync.devtools.bench.adapters.shop_copies", "HubShopToSqlite"),
    "hub-shop-from-mariadb": ("crdtsync.devtools.bench.adapters.shop_copies", "HubShopFromMariaDB"),
    "hub-ledger": ("crdtsync.devtools.bench.adapters.stock", "HubLedger"),
    "hub-shop-10x": ("crdtsync.devtools.bench.adapters.shop_copies", "HubLargeShop"),
    "hub-shop-two-way-10x": ("crdtsync.devtools.bench.adapters.shop_copies", "HubLargeShopTwoWay"),
    "hub-shop-restored": ("crdtsync.devtools.bench.adapters.shop_restores", "RestoredHub"),
    "hub-shop-sites": ("crdtsync.devtools.bench.adapters.shop_sites", "ShopSites"),
    "hub-shop-sites-ranges": ("crdtsync.devtools.bench.adapters.shop_sites", "ShopSitesWithRanges"),
    "hub-branches": ("crdtsync.devtools.bench.adapters.branches", "Branches"),
    "hub-branches-10x": ("crdtsync.devtools.bench.adapters.branches", "TenTimesTheBranches"),
    "hub-far-postgres": ("crdtsync.devtools.bench.adapters.far_sites", "FarPostgres"),
    "hub-far-mariadb": ("crdtsync.devtools.bench.adapters.far_sites", "FarMariaDB"),
    "hub-banks": ("crdtsync.devtools.bench.adapters.bank_sites", "HubBanks"),
    "hub-banks-counters": ("crdtsync.devtools.bench.adapters.bank_sites", "HubBanksWithCounters"),
    "separate-banks": ("crdtsync.devtools.bench.adapters.bank_sites", "SeparateBanks"),
    "bucardo": ("crdtsync.devtools.bench.adapters.shop_peers", "Bucardo"),
    "pgloader": ("crdtsync.devtools.bench.adapters.shop_peers", "Pgloader"),
    "pg-dump": ("crdtsync.devtools.bench.adapters.shop_copies", "Dump"),
    "postgres-subscription": ("crdtsync.devtools.bench.adapters.shop_copies", "Subscription"),
    "hub-settled": ("crdtsync.devtools.bench.adapters.settled_stores", "SettledHub"),
    "crdtsync-orders": ("crdtsync.devtools.bench.adapters.settled_stores", "DirectOrders"),
    "debezium": ("crdtsync.devtools.bench.adapters.debezium", "Debezium"),
    "hub-webhooks": ("crdtsync.devtools.bench.adapters.webhook_servers", "HubWebhooks"),
    "http-empty": ("crdtsync.devtools.bench.adapters.webhook_servers", "EmptyAnswers"),
}


def adapter(name: str) -> type[Adapter]:
    """Return a system's adapter class. Raises ConfigError for an unknown name."""
    if name not in ADAPTERS:
        raise ConfigError(f"There is no system {name!r}; choose from {', '.join(ADAPTERS)}.")
    module, kind = ADAPTERS[name]
    return cast("type[Adapter]", getattr(import_module(module), kind))


def open_adapter(name: str, directory: Any) -> Any:
    """Open a system in its own directory. Its class determines which protocols of `base` it implements."""
    return adapter(name)(directory)
