"""Checks the settings for workers against the hub file, and derives the settings of each child from the node's."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crdtsync.config import split_address
from crdtsync.daemon.settings.service import partition_numbers
from crdtsync.daemon.settings.sources import Effective
from crdtsync.daemon.workers.child import Launch
from crdtsync.daemon.workers.directory import WorkersDirectory
from crdtsync.errors import ConfigError
from crdtsync.membership.workers import is_worker, worker_name
from crdtsync.rows.keys import BUCKET_MAX, NODES_BUCKET
from crdtsync.service.listener import UNIX, socket_path
from crdtsync.storage.filenames import SOCKET

if TYPE_CHECKING:
    from crdtsync.hub import HubConfig

PORT_STEP = 100  # between the ports of two workers; it leaves room for several nodes on 7400, 7401 and so on
PORT_MAX = 65_535
Partition = tuple[str, ...]  # its buckets


def partitions_of(hub: HubConfig | None) -> list[Partition]:
    """Return the partitions of a hub file, in the order of their numbers."""
    if hub is None:
        return []
    from crdtsync.hub.stages.partitions.layout import buckets_by_partition

    return [tuple(buckets) for buckets in buckets_by_partition(hub)]


class Setup:
    """What the settings and the hub file say about one node's workers. Raises ConfigError."""

    def __init__(self, settings: Effective, directory: Path, hub: HubConfig | None) -> None:
        self.settings, self.directory = settings, WorkersDirectory(directory)
        self._hub_path = None if hub is None else hub.path
        self._hub_text = "" if hub is None or hub.written is None else hub.written.text
        self.partitions = partitions_of(hub)
        self.chosen = self._chosen()  # those that this machine is to hold
        self.check(settings.service.workers, settings.config.name)

    def take_file(self, text: str) -> None:
        """Give a reloaded hub file to the children that start from now on. The partitions stay where they are."""
        self._hub_text = text

    def _chosen(self) -> list[Partition]:
        numbers = partition_numbers(self.settings.service.partitions)
        if numbers is None:
            return self.partitions
        self._check_partitioned(f"partitions is {self.settings.service.partitions!r}")
        if numbers and numbers[-1] >= len(self.partitions):
            text = f"partitions names {numbers[-1]}, but those of {self._hub_path} are 0 to {len(self.partitions) - 1}."
            raise ConfigError(text)
        return [self.partitions[number] for number in numbers]

    def _check_partitioned(self, reason: str) -> None:
        if self._hub_path is None:
            raise ConfigError(f"{reason}, but the node runs no hub.", hint="Start it with --hub FILE.")
        if not self.partitions:
            hint = "Workers divide partitions among them. Give the largest entities `partitions = N` in that file."
            raise ConfigError(f"{reason}, but no entity in {self._hub_path} has partitions.", hint=hint)

    def check(self, count: int, name: str) -> None:
        """Raise ConfigError unless the node can have `count` workers. `name` is its name, or "" if not known yet."""
        if count < 1:
            raise ConfigError(f"workers is {count}; it must be at least 1, which is the node itself.")
        if count == 1:
            return
        self._check_partitioned(f"workers is {count}")
        if count > len(self.chosen):
            most = max(len(self.chosen), 1)
            text = f"workers is {count}, but each needs a partition, and this node has {len(self.chosen)}."
            raise ConfigError(text, hint=f"Use at most {most}.")
        if not self.settings.config.listen or self.settings.config.is_edge:
            raise ConfigError("Workers are members of the cluster, so their node must be one.", hint="Set listen.")
        if is_worker(name) or len(worker_name(name, count).encode()) > BUCKET_MAX:
            text = f"A worker would be named {worker_name(name, count)!r}, which is not a valid name for one."
            raise ConfigError(text, hint=f"Give the node a name that leaves room within {BUCKET_MAX} bytes.")
        self.launch(count, name, "")

    def launch(self, number: int, name: str, address: str) -> Launch:
        """Return the settings of a child, given the name and the address for peers of its parent."""
        config, service, directory = self.settings.config, self.settings.service, self.directory.of(number)
        if config.advertise and not split_address("listen", config.listen)[1]:
            raise ConfigError("A worker cannot advertise a port that is picked at random.", hint="Give listen a port.")
        admin = f"{UNIX}{directory / SOCKET}"
        socket_path("workers", admin, hint="Move the node's directory to a shorter path.")
        serve = "" if service.serve.startswith(UNIX) else _shifted("serve", service.serve, number)
        own = replace(
            config,
            name=worker_name(name, number),
            listen=_shifted("listen", config.listen, number),
            advertise=_shifted("advertise", config.advertise, number),
            join=(config.advertise or address,),
            bootstrap_expect=0,
            new_cluster=False,
            buckets=(NODES_BUCKET,),  # which every member holds. The setting never changes, so the parent's orders last
        )
        server = self.settings.server | {"serve": serve, "admin": admin}
        return Launch(
            directory, own, server, service.log_format, service.log_level, service.stop_timeout,
            self._hub_path if self.partitions else None, self._hub_text,
        )  # fmt: skip


def _shifted(what: str, address: str, number: int) -> str:
    """Return a child's counterpart of one of the node's addresses."""
    if not address or not (port := split_address(what, address)[1]):
        return address
    port += PORT_STEP * (number - 1)
    if port > PORT_MAX:
        text = f"Worker {number} would get the port {port}: each adds {PORT_STEP} to that of {what}."
        raise ConfigError(text, hint=f"Give {what} a lower port.")
    return f"{address.rpartition(':')[0]}:{port}"
