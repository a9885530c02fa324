"""Runs a hub for each partition whose buckets this node holds."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from crdtsync import errors
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.operations import actions, incidents, remembered, status, verify, views, why
from crdtsync.hub.operations.partitions import answer, call_name, in_partition
from crdtsync.hub.records.stored import has_values
from crdtsync.hub.rules.migrations.emptied_columns import valued_rows
from crdtsync.hub.runtime.alerts import figures
from crdtsync.hub.runtime.counters import obstacle_in_values
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.core.worker import Worker, has_record
from crdtsync.hub.stages.partitions import layout
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.store.logs import purges
from crdtsync.hub.store.logs.stats import Totals
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps

if TYPE_CHECKING:
    from crdtsync import Node

log = logging.getLogger("crdtsync.hub")

LOOK_SECONDS = 0.2
TOTALS_SECONDS = 1.0
WORKER_MARK = "~worker-"  # as in membership/workers.py, which the hub may not import
PLACING_SECONDS = 1.0
GIVEN_UP_SECONDS = 10.0  # after which a partition runs again if its buckets have stayed
# What a node that does not hold a partition may ask of this one.
OPERATIONS: dict[str, Callable[..., object]] = {
    each.__name__: each
    for each in (
        status.status,
        figures.counts_of_step,
        figures.sample_fields,
        verify.verify_own,
        why.why,
        remembered.remembered_answers,
        remembered.withdraw,
        actions.pause,
        actions.resume,
        actions.backfill,
        actions.forget,
        actions.erase,
        purges.outcome,
        actions.resolve,
        actions.request_merge,
        actions.answer_parts,
        actions.merge_backlog,
        incidents.previewed_parts,
        views.conflict,
        views.questions,
        has_record,
        has_values,
        valued_rows,
        obstacle_in_values,
    )
}
STRAYS_SECONDS = 1.0  # between two looks for them


class Running(Protocol):
    @property
    def is_outdated(self) -> bool: ...

    def totals(self) -> Totals: ...

    def stop(self) -> None: ...


class PartitionHost:
    """`start_hub` starts the hub of one partition.  `hubs` has the running ones by number."""

    def __init__(self, node: Node, config: HubConfig, start_hub: Callable[[HubConfig, Exchange], Running]) -> None:
        self._node, self._config, self._start_hub = node, config, start_hub
        self._buckets = layout.buckets_by_partition(config)
        self.count_max = len(self._buckets)  # the node's buckets and its workers are arranged for so many at its start
        self.exchange = Exchange(node, config)
        bucket = config.hub.bucket
        self._answering = node.answer(call_name(bucket), lambda _, request: answer(node, bucket, OPERATIONS, request))
        self._totals_call = f"hub/{bucket}/totals"
        self._counting = node.answer(self._totals_call, lambda *_: codec.pack(self._own_totals()))
        self.hubs: dict[int, Running] = {}
        self._failures: dict[int, str] = {}
        self._given_up: dict[int, float] = {}  # by partition, the monotonic time until which it is not started
        self._lock, self._stopping = threading.Lock(), threading.Event()
        self._thread = threading.Thread(target=self._run, name="hub partitions", daemon=True)

    def start(self, *, places: bool) -> None:
        """`places`: the node first takes the buckets of all partitions.  After an exception, it has stopped."""
        try:
            if places:
                self._take_all_buckets()
            for number in filter(self._is_held, range(len(self._buckets))):
                self._start(number)
        except BaseException:
            self.stop()
            raise
        self._thread.start()

    def __enter__(self) -> PartitionHost:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join()
        with self._lock:
            self._stop_hubs()
        self._answering.close()
        self._counting.close()
        self.exchange.close()

    def reload(self, config: HubConfig) -> None:
        """Stop the partitions, and start those of another file."""
        with self._lock:
            self._stop_hubs()
            self._config, self._buckets, self._failures = config, layout.buckets_by_partition(config), {}
            self.exchange.configure(config)
            for number in () if self._stopping.is_set() else range(len(self._buckets)):
                self._follow_placement(number)

    def _stop_hubs(self) -> None:
        while self.hubs:
            self.hubs.popitem()[1].stop()

    def add_totals(self, totals: Totals) -> None:
        """Add what the partitions have counted that run here, or in this node's workers if those answer."""
        rows = self._own_totals()
        for worker in (name for name in self._node.members() if name.startswith(self._node.name + WORKER_MARK)):
            with suppress(errors.CrdtsyncError):
                rows += codec.unpack(self._node.call(worker, self._totals_call, b"", timeout=TOTALS_SECONDS))
        for row in rows:
            totals.add_row(row)

    def _own_totals(self) -> list[list[Any]]:
        return [hub.totals().as_row() for hub in list(self.hubs.values())]

    def has_record(self, flow: Flow, key: str) -> bool:
        """Ask the key's partition, wherever it is.  A connector needs it when a table takes two keys for the same."""
        number = partition_of(key, self._config.entities[flow.entity].partitions)
        return in_partition(State(self._node, self._config.hub.bucket), number, has_record, flow.entity, key)

    def give_up(self, number: int) -> None:
        """Stop a partition just before its buckets are dropped, so that another node takes over at once."""
        with self._lock:
            self._given_up[number] = time.monotonic() + GIVEN_UP_SECONDS
            if (hub := self.hubs.pop(number, None)) is not None:
                hub.stop()

    def _take_all_buckets(self) -> None:
        """Those that other members hold are copied in the background."""
        held = self._node.status()["placement"]["own"]["buckets"]
        if missing := [bucket for buckets in self._buckets for bucket in buckets if bucket not in held]:
            with suppress(errors.WaitTimeout):
                self._node.set_buckets([*held, *missing], timeout=PLACING_SECONDS)

    def _start(self, number: int) -> None:
        self.hubs[number] = self._start_hub(layout.part_of(self._config, number), self.exchange)

    def _is_held(self, number: int) -> bool:
        """Whether the node has all of its buckets, and keeps them."""
        return all(self._node.name in self._node.holders(bucket) for bucket in self._buckets[number])

    def _run(self) -> None:
        try:
            while not self._stopping.wait(LOOK_SECONDS):
                for number in range(len(self._buckets)):
                    with self._lock:
                        if number < len(self._buckets):  # a reload may have come between
                            self._follow_placement(number)
        except errors.Closed:
            pass

    def _follow_placement(self, number: int) -> None:
        try:
            if number in self.hubs and self.hubs[number].is_outdated:
                self.hubs.pop(number).stop()
            if not self._is_held(number):
                self._given_up.pop(number, None)
                if (hub := self.hubs.pop(number, None)) is not None:
                    hub.stop()
            elif number not in self.hubs and time.monotonic() > self._given_up.get(number, 0):
                self._start(number)
        except errors.BucketNotHeld:  # it is still being copied, or has just been given up
            pass
        except errors.Closed:
            raise
        except errors.CrdtsyncError as error:
            if self._failures.get(number) != error.message:
                log.error("Partition %d cannot run on this node. %s", number, error.message)
            self._failures[number] = error.message


def look_for_strays(file: HubConfig, worker: Worker) -> Steps[None]:
    """Warn of records of partitioned entities in the main hub's bucket, where no hub reads them, until they go."""
    store, warnings = worker.context.store, []
    for entity in (name for name, each in file.entities.items() if each.is_partitioned):
        if (name := next(store.bucket.keys(f"{entity}:"), None)) is not None:
            own_bucket = layout.bucket_of(file, entity, name.removeprefix(f"{entity}:"))
            warnings.append(
                f"The hub skips {name} in the bucket {store.name!r}, since {entity} has partitions. Write it to "
                f"{own_bucket!r}, which crdtsync.hub.bucket_of gives, and delete it here."
            )
    if warnings and not worker.details.get("warnings"):
        log.warning("%s", warnings[0])
    worker.details["warnings"] = warnings
    worker.succeeded()
    yield STRAYS_SECONDS
