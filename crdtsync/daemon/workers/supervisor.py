"""The parent's loop: keeps the children running, moves partitions among them, and removes those that are surplus.

RULE: partitions are moved only while every worker is up. One that is down may have the only copy of a partition, and a
worker that was given that partition instead would start it empty.
RULE: a child's store is deleted only after it has left the cluster, or if it never was a member.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from crdtsync.daemon.workers import shares
from crdtsync.daemon.workers.child import Child, Order
from crdtsync.daemon.workers.directory import State
from crdtsync.daemon.workers.holder import Holder
from crdtsync.errors import ConfigError, CrdtsyncError
from crdtsync.membership.placement import HELD, access_of, matches, partition_patterns
from crdtsync.membership.records import EXPIRED, LEFT, MEMBER, Holding
from crdtsync.membership.workers import parent_of, worker_name, worker_number, workers_of

if TYPE_CHECKING:
    from crdtsync.daemon.workers.setup import Partition, Setup
    from crdtsync.hub import HubConfig
    from crdtsync.node.node import Node

log = logging.getLogger("crdtsync.workers")

STEP_INTERVAL = 0.2  # seconds
RELOAD_SECONDS = 30.0  # for a child to take a reloaded hub file
NOTHING = Holding((), ())


class Supervisor:
    """The workers of one node; see `node.health.Workers`. A context manager that stops the children on exit."""

    def __init__(self, node: Node, setup: Setup) -> None:
        """Raises ConfigError."""
        self._node, self._setup, self._directory = node, setup, setup.directory
        self._holder = Holder(node, setup.partitions, lambda number: None)
        self._children: dict[int, Child] = {}
        self._missing: dict[int, str] = {}  # the children that must not be started, with the reason
        self._shares: dict[int, list[Partition]] = {}
        self._problem = ""
        self._lock, self._stopping = threading.RLock(), threading.Event()
        self._thread = threading.Thread(target=self._run, name="crdtsync-workers", daemon=True)
        self._count = self._count_at_start()
        self._status: dict[str, Any] = {"count": self._count, "settled": False, "problem": "", "each": []}
        self._unready: tuple[str, ...] = ()

    def _count_at_start(self) -> int:
        """RULE: the last change wins, so the setting applies only if it differs from that of the last start."""
        setting, saved = self._setup.settings.service.workers, self._directory.read()
        self._setup.check(setting, self._node.name)
        count = setting
        if saved is not None and (saved.node, saved.cluster) == self._owner():
            count = min(saved.count, max(len(self._setup.chosen), 1)) if saved.setting == setting else setting
        elif saved is not None and self._directory.numbers():
            raise ConfigError(
                f"The workers in {self._directory.path} are those of node {saved.node} in cluster {saved.cluster}.",
                hint="This node has been restored or has founded a new cluster since. Move that folder away.",
            )
        self._save(count)
        return count

    def _owner(self) -> tuple[str, str]:
        return self._node.name, f"{self._node.local.store.identity.cluster():016x}"

    def _save(self, count: int) -> None:
        if count > 1 and not self._node.local.store.identity.cluster():
            self._node.backups.ensure_cluster()
        if count > 1 or self._directory.exists():
            self._directory.write(State(*self._owner(), self._setup.settings.service.workers, count))

    # -- for the process

    def start(self, give_up: Callable[[int], None] | None) -> None:
        """Take the first step, and go on in a thread. `give_up` stops the hub of a partition in this process."""
        if give_up is not None:
            self._holder = Holder(self._node, self._setup.partitions, give_up)
        self._try_step()
        self._thread.start()

    def halt(self) -> None:
        """Take no more steps. The children keep running."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join()

    def __enter__(self) -> Supervisor:
        self._node.workers = self
        return self

    def __exit__(self, *_: object) -> None:
        self.halt()
        self._stop(list(self._children.values()))

    def _stop(self, children: list[Child]) -> None:
        deadline = time.monotonic() + self._setup.settings.service.stop_timeout / 2
        for child in children:
            child.begin_stop()
        for child in children:
            child.finish_stop(deadline)

    def reload(self, hub: HubConfig) -> None:
        """Give the children a reloaded hub file. Those that do not take it in time are restarted with it."""
        assert hub.written is not None
        with self._lock:
            self._setup.take_file(hub.written.text)
            for child in self._children.values():
                child.reload(hub.written.text)
        deadline = time.monotonic() + RELOAD_SECONDS
        while not self._stopping.wait(STEP_INTERVAL):
            with self._lock:
                if not (late := [child for child in self._children.values() if child.has_old_file]):
                    return
                if time.monotonic() > deadline:
                    self._stop(late)

    # -- for the node

    def status(self) -> dict[str, Any]:
        return self._status

    def unready(self) -> tuple[str, ...]:
        return self._unready

    def set_count(self, count: int) -> None:
        with self._lock:
            self._setup.check(count, self._node.name)
            self._save(count)
            self._count = count
            self._status = self._status | {"count": count, "settled": False}

    # -- the loop

    def _run(self) -> None:
        while not self._stopping.wait(STEP_INTERVAL):
            self._try_step()

    def _try_step(self) -> None:
        with self._lock:
            problem = ""
            try:
                self._tend_children()
                self._move_partitions()
            except (CrdtsyncError, OSError) as error:
                problem = error.message if isinstance(error, CrdtsyncError) else str(error)
                if problem != self._problem:
                    log.error("The workers' partitions cannot be changed at the moment. %s", problem)
            except Exception as error:  # the children must still be restarted
                problem = f"Internal error: {error!r}."
                if problem != self._problem:
                    log.exception("The supervisor of the workers has failed, and tries again.")
            self._problem = problem
            self._describe()

    # -- children

    def _name(self, number: int) -> str:
        return self._node.name if number == 1 else worker_name(self._node.name, number)

    def _state(self, number: int) -> str:
        """Return the state in a worker's member record, or "" if it has none."""
        record = self._node.local.store.identity.members().get(self._name(number))
        return "" if record is None else record.state

    def _tend_children(self) -> None:
        members = workers_of(self._node.name, self._node.local.holdings.placement().holdings)
        numbers = {
            *range(2, self._count + 1),
            *self._directory.numbers(),
            *map(worker_number, members),
            *self._children,
        }
        self._missing = {}
        for number in sorted(numbers):
            child = self._children.get(number)
            if self._is_finished(number):
                self._remove(number)
            elif (child is None or child.pid is None) and (reason := self._why_not_start(number)):
                self._missing[number] = reason
            else:
                if child is None:
                    self._save(self._count)
                    launch = self._setup.launch(number, self._node.name, self._node.address)
                    child = self._children[number] = Child(launch, self._directory.has_store(number))
                child.keep_running(only_to_leave=number > self._count and not self._has_partitions(number))

    def _is_finished(self, number: int) -> bool:
        """Return whether a child is surplus and has no data that the cluster needs."""
        state, child = self._state(number), self._children.get(number)
        if state == LEFT and child is not None and child.is_leaving:  # even if it is needed again by now
            return True
        is_idle = child is None or child.pid is None
        has_nothing = state == LEFT or (state != MEMBER and not self._directory.has_store(number))
        never_joined = state in ("", EXPIRED) and child is not None and child.exits > 0 and not child.had_store
        return number > self._count and is_idle and (has_nothing or never_joined)

    def _remove(self, number: int) -> None:
        if (child := self._children.pop(number, None)) is not None:
            self._stop([child])
        elif not self._directory.of(number).exists():
            return
        self._directory.remove(number)
        log.info("Worker %s has been removed.", self._name(number))

    def _why_not_start(self, number: int) -> str:
        """A last holder that came back with an empty directory would start its partitions empty, unnoticed."""
        if self._directory.has_store(number):
            return ""
        name, placement = self._name(number), self._node.local.holdings.placement()
        held = partition_patterns(self._holding(number).ready)
        if not any(placement.ready_holders(bucket) in ([], [name]) for bucket in held):
            return ""
        return (
            f"Its directory {self._directory.of(number)} is missing, and no other member has its partitions. Put the "
            f"directory back, restore a backup, or run `crdtsync evict {name}` to start those partitions empty."
        )

    # -- partitions

    def _holding(self, number: int) -> Holding:
        holdings = self._node.local.holdings
        return holdings.own() if number == 1 else holdings.placement().holdings.get(self._name(number), NOTHING)

    def _has_partitions(self, number: int) -> bool:
        holding = self._holding(number)
        return bool(partition_patterns((*holding.wanted, *holding.ready)))

    def _are_all_up(self) -> bool:
        are_up = (child.is_ready and self._state(number) == MEMBER for number, child in self._children.items())
        numbers = range(2, self._count + 1)
        is_complete = not self._missing and all(number in self._children for number in numbers)
        return self._node.state == MEMBER and is_complete and all(are_up)

    def _move_partitions(self) -> None:
        if not self._are_all_up():
            return
        holdings = {number: self._holding(number) for number in (1, *self._children)}
        known = [*self._setup.partitions, *self._unknown_partitions(holdings)]
        wanted = {number: _wanted(known, holding) for number, holding in holdings.items()}
        served = {number: _served(known, holding) for number, holding in holdings.items()}
        self._shares = shares.divide(self._to_hold(known, wanted), self._count, wanted)
        step = shares.next_step(self._shares, wanted, served)
        for number, child in self._children.items():
            is_empty = not step[number] and not self._has_partitions(number)
            child.order(Order(_buckets(step[number]), leave=number > self._count and is_empty))
        self._holder.hold(_buckets(step[1]))

    def _unknown_partitions(self, holdings: dict[int, Holding]) -> list[Partition]:
        """Return the buckets that are held here and that the hub file does not have. They are never dropped."""
        named = {pattern for holding in holdings.values() for pattern in partition_patterns(holding.wanted)}
        unknown = named - set(_buckets(self._setup.partitions))
        return [(bucket,) for bucket in sorted(unknown) if not bucket.endswith("*")]

    def _to_hold(self, known: list[Partition], wanted: dict[int, list[Partition]]) -> list[Partition]:
        """Return the chosen partitions, and those that are here and that no other machine has taken over."""
        here = {partition for partitions in wanted.values() for partition in partitions}
        stranded = {each for each in here if each not in self._setup.partitions or not self._is_elsewhere(each)}
        return [partition for partition in known if partition in self._setup.chosen or partition in stranded]

    def _is_elsewhere(self, partition: Partition) -> bool:
        placement, name = self._node.local.holdings.placement(), self._node.name
        return all(any(parent_of(each) != name for each in placement.ready_holders(bucket)) for bucket in partition)

    # -- reporting

    def _describe(self) -> None:
        # Each holding is read once. Replication changes them meanwhile, and the rows must agree with `settled`.
        holdings = {number: self._holding(number) for number in sorted({1, *self._children, *self._missing})}
        each = [self._described(number, holding) for number, holding in holdings.items()]
        is_complete = len(each) == self._count == len(self._shares) and self._are_all_up()
        is_settled = is_complete and self._holds_shares(holdings)
        self._status = {"count": self._count, "settled": is_settled, "problem": self._problem, "each": each}
        down = (worker for worker in each if worker["state"] == "down")
        self._unready = tuple(f"The worker {worker['name']} is down. {worker['problem']}" for worker in down)

    def _holds_shares(self, holdings: dict[int, Holding]) -> bool:
        for number, share in self._shares.items():
            holding, buckets = holdings[number], _buckets(share)
            names = [each for each in partition_patterns((*holding.wanted, *holding.ready)) if not each.endswith("*")]
            if _served(share, holding) != share or not set(names) <= set(buckets):
                return False
        return True

    def _described(self, number: int, holding: Holding) -> dict[str, Any]:
        child, partitions = self._children.get(number), self._setup.partitions
        wanted, served = _wanted(partitions, holding), _served(partitions, holding)
        is_up = number == 1 or (child is not None and (child.is_ready or child.is_leaving))
        if is_up:
            state = "leaving" if number > self._count else "up"
        else:  # nothing waits for a new worker, so it is not down until it has failed
            state = "down" if served or child is None or child.exits else "starting"
        return {
            "name": self._name(number),
            "state": state,
            "pid": None if child is None else child.pid,
            "restarts": 0 if child is None else child.exits,
            "partitions": [index for index, each in enumerate(partitions) if each in served],
            "copying": [index for index, each in enumerate(partitions) if each in wanted and each not in served],
            "problem": self._missing.get(number) or ("" if child is None else child.problem),
        }


def _wanted(partitions: list[Partition], holding: Holding) -> list[Partition]:
    return [each for each in partitions if any(matches(holding.wanted, bucket) for bucket in each)]


def _served(partitions: list[Partition], holding: Holding) -> list[Partition]:
    return [each for each in partitions if all(access_of(holding, bucket) == HELD for bucket in each)]


def _buckets(partitions: list[Partition]) -> tuple[str, ...]:
    return tuple(sorted(bucket for partition in partitions for bucket in partition))
