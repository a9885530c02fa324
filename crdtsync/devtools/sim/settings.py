"""Settings of simulated nodes. Small segments and chunks make short runs reach every code path."""

from __future__ import annotations

import msgspec

from crdtsync.config import KIB, ClusterSettings, Config, EdgeRole
from crdtsync.devtools.sim.plan import Patterns, Plan
from crdtsync.replication.tuning import Tuning

CLUSTER = ClusterSettings(
    value_bytes_max=KIB, key_bytes_max=255, depth_max=16, part_bytes_max=64 * KIB, batch_bytes_max=2 * KIB
)


HEARTBEAT = 0.8  # s
BASE = Config(
    listen="127.0.0.1:0",
    cluster=CLUSTER,
    retire_after=0,
    cells_kept=1,  # so that the few restarts of a run lead to folds
    edge_roles={
        "shop": EdgeRole(read=("default",), write=("shop-*",)),
        "till": EdgeRole(read=("catalog",), write=("store-{name}",)),
    },
    segment_bytes=4 * KIB,  # small enough that a node fills several per run
    heartbeat_interval=HEARTBEAT,
    pull_interval=0.8,
    collect_interval=0.6,
    push_delay=0.1,
    reconnect_max=0.5,
    connect_timeout=1.0,
    join_timeout=30.0,
).validate()
BASE_TUNING = Tuning(joining_expiry=20.0)


def placed(config: Config, plan: Plan, patterns: Patterns, edge: bool) -> Config:
    """Return a node's Config with its role and buckets."""
    if edge:
        return msgspec.structs.replace(config, role="edge", listen="", lease=plan.lease, buckets=patterns)
    return msgspec.structs.replace(config, buckets=patterns) if plan.placement else config


def node_config(plan: Plan, name: str, address: str, join: tuple[str, ...], accept_damage: bool = False) -> Config:
    """Return the Config of one simulated node. It skips validation: BASE is valid, and so are these values."""
    return msgspec.structs.replace(
        BASE,
        name=name,
        listen=address,
        join=join,
        accept_damage=accept_damage,
        retire_after=plan.retire_after,
        part_bytes=512 if plan.small_parts else 16 * KIB,
        transfer_bytes_max=KIB if plan.long_transfers else 64 * KIB,
        served_bytes_max=1 if plan.tight else BASE.served_bytes_max,
    )


def engine_tuning(plan: Plan) -> Tuning:
    """Return the sizes with which the engines of a run reach the limits that its plan asks for."""
    tuning = BASE_TUNING
    if plan.small_parts:
        tuning = tuning._replace(credit_parts=2)
    if plan.sparse:
        tuning = tuning._replace(full_mesh_max=1, fan_out=1)
    if plan.tight:
        tuning = tuning._replace(parked_bytes_max=2 * KIB, transfers_out_max=1)
    return tuning
