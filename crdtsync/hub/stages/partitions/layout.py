"""The buckets of a hub's partitions, and the part of its file that each hub runs."""

from __future__ import annotations

import dataclasses
import math

from msgspec.structs import replace

from crdtsync.hub.config.added import extended
from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.counters import with_counters
from crdtsync.hub.config.renames import stored_namings
from crdtsync.hub.kit.shares import Share, partition_of
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state


def partition_count(config: HubConfig) -> int:
    """Return the highest number of partitions that any entity has, or 0 if none is partitioned."""
    return max((entity.partitions for entity in config.entities.values() if entity.is_partitioned), default=0)


def buckets_by_partition(config: HubConfig) -> list[list[str]]:
    """The buckets that a node has to hold to run each partition."""
    buckets = [state.partition_bucket(config.hub.bucket, number) for number in range(partition_count(config))]
    return [[bucket, state.log_bucket(bucket)] for bucket in buckets]


def bucket_of(config: HubConfig, entity: str, key: str) -> str:
    """The bucket in which a hub with this file keeps the record `<entity>:<key>`."""
    partitions = config.entities[entity].partitions
    if partitions == 1:
        return config.hub.bucket
    return state.partition_bucket(config.hub.bucket, partition_of(key, partitions))


def main_part(config: HubConfig) -> HubConfig:
    """What the main hub runs: the whole entities."""
    divided = {name: entity.partitions for name, entity in config.entities.items() if entity.is_partitioned}
    if not divided:
        return config
    return dataclasses.replace(
        config,
        entities={name: entity for name, entity in config.entities.items() if name not in divided},
        flows=[flow for flow in config.flows if flow.entity not in divided],
        file=config,
    )


def part_of(config: HubConfig, number: int) -> HubConfig:
    """What the hub of one partition runs.  Any node that holds its buckets may run it."""
    entities = {
        name: each for name, each in config.entities.items() if each.is_partitioned and number < each.partitions
    }
    flows = [
        _share_of(flow, Share(number, entities[flow.entity].partitions))
        for flow in config.flows
        if flow.entity in entities
    ]
    used = {flow.system for flow in flows}
    settings = replace(
        config.hub,
        bucket=state.partition_bucket(config.hub.bucket, number),
        listen="",
    )
    return dataclasses.replace(
        config,
        hub=settings,
        entities=entities,
        systems={name: replace(system, nodes=[]) for name, system in config.systems.items() if name in used},
        flows=flows,
        file=config,
        partition=number,
    )


def with_stored_namings(part: HubConfig, store: state.State) -> HubConfig:
    """A partition's part with the namings and counters in its own bucket; see `rules/migrations/partitions.py`."""
    file = part.whole
    namings = [each for system in file.systems for each in stored_namings(store, system)]
    own = with_counters(file if namings == file.namings else extended(file, file.additions, namings), store)
    return part if part.partition is None or own is file else part_of(own, part.partition)


def part_in(config: HubConfig, bucket: str) -> HubConfig:
    """What the hub in a bucket runs of a file."""
    for number in range(partition_count(config)):
        if bucket == state.partition_bucket(config.hub.bucket, number):
            return part_of(config, number)
    return main_part(config)


def _share_of(flow: Flow, share: Share) -> Flow:
    """A flow's limits are for all partitions together."""
    return replace(
        flow,
        own_keys=share,
        rate=flow.rate / share.partitions,
        deletes_max=flow.deletes_max // share.partitions,
        explicit_deletes_max=math.ceil(flow.explicit_deletes_max / share.partitions),
    )


def partitioned_readers(config: HubConfig, system: str) -> list[Flow]:
    """The flows whose events the main hub passes on from a system's stream.  `config` is its part of the file."""
    if config.file is None or config.partition is not None:
        return []
    return [flow for flow in config.file.flows_of(system) if flow.inbound and flow.entity not in config.entities]


def personal_resources(config: HubConfig, system: str) -> set[str]:
    """The resources of those `partitioned_readers` whose entities have personal data."""
    entities = config.whole.entities
    return {flow.resource for flow in partitioned_readers(config, system) if entities[flow.entity].has_personal_fields}


def joint_flows(config: HubConfig, system: str) -> list[Flow]:
    """The flows into a system that all partitions write in one transaction.  `config` is any hub's part."""
    if (file := config.file) is None or not connector_can(file, system, "transaction"):
        return []
    readers = (flow for flow in file.flows if flow.inbound and file.entities[flow.entity].is_partitioned)
    entities = {flow.entity for flow in readers if connector_can(file, flow.system, "transaction")}
    writers = [flow for flow in file.flows_of(system) if flow.outbound and flow.entity in entities and flow.atomic]
    prompt = (flow for flow in writers if not (flow.rate or flow.tier == "batch" or flow.schedule))
    return [flow for flow in prompt if flow.deliver == "state" and not flow.dry_run]
