"""Leads a running hub from one file to the next.

Each reload is a task of its own, so that reading and checking a file delay no heartbeat.  It takes turns with the task
that writes the heartbeats, which alone starts and stops the others:

1. The reload reads and checks the file.
2. The hub ends the tasks of its roles.
3. The reload gives the file to the partitions.
4. The hub takes the file, and starts its tasks again.
5. The reload gives the databases their ranges of ids, as a start does before it reports that it is ready.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from crdtsync.errors import Closed, ConfigError, CrdtsyncError, ListenFailed, WaitTimeout
from crdtsync.hub.config import added
from crdtsync.hub.kit.connector_faults import describe
from crdtsync.hub.kit.waiting import looks
from crdtsync.hub.runtime.reloading import checks
from crdtsync.hub.runtime.reloading.differences import differences, shared_digest
from crdtsync.hub.schema.tables.sequences import set_ranges
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.logs import reloads
from crdtsync.hub.store.logs.reloads import Outcome
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Scheduler, Signal, Steps, Task, Wait

log = logging.getLogger("crdtsync.hub")

ERROR_LENGTH_MAX = 2000  # characters, since the heartbeat carries it


class Target(NamedTuple):
    """What a reload needs of the running hub."""

    file: Callable[[], HubConfig]  # that it runs, with the additions
    check: Callable[[HubConfig], None]  # for step 1
    reload_partitions: Callable[[HubConfig], None]  # step 3
    take: Callable[[HubConfig], None]  # step 4.  After a ConfigError or ListenFailed the hub is as it was


@dataclass
class Reload:
    """One attempt."""

    is_asked_for: bool  # by an operator or a program.  Otherwise a hub has added to the file
    file: HubConfig | None = None  # without the additions.  None: it is read from the disk
    changes: list[str] = field(default_factory=list)
    error: Exception | None = None
    is_over: bool = False
    is_reported: bool = False  # a heartbeat has its outcome


class Reloader:
    """Only `reload` and `stop` are for other threads than that of the heartbeats."""

    def __init__(self, hub: Target, file: HubConfig, store: State, scheduler: Scheduler) -> None:
        """Make it before the additions to `file` are read."""
        self._hub, self._store, self._scheduler = hub, store, scheduler
        self._is_partition = file.partition is not None  # its host replaces it instead
        self.due = Signal()  # asks for the next heartbeat at once
        self.is_draining = False  # the hub is to end its tasks, and to start none
        self.is_outdated = False  # it is a partition, and has other namings than its store
        self.refused_additions = ""  # why the hub cannot take them
        digest = "" if self._is_partition else shared_digest(file)
        self.outcome = Outcome(reloads.last_request(store), "started", str(file.path), digest)
        self._revision = added.revision(file, store)  # of the additions that it has last tried to take
        self._of_program: deque[Reload] = deque()
        self._current: Reload | None = None
        self._finished: list[Reload] = []  # until the next heartbeat
        self._task: Task | None = None
        self._coming: HubConfig | None = None  # for step 4
        self._drained, self._taken = Signal(), Signal()
        self._is_stopped = False

    def reload(self, file: HubConfig | None, timeout: float) -> list[str]:
        """See `Hub.reload`."""
        reload = Reload(is_asked_for=True, file=file and file.as_loaded)
        self._of_program.append(reload)
        self.due.set()
        for _ in looks(timeout, clock=self._store.clock):
            if reload.is_reported and reload.error is not None:
                raise reload.error
            if reload.is_reported:
                return reload.changes
            if self._is_stopped:
                raise Closed("The hub has stopped.", hint="It reads its file when it starts.")
        raise WaitTimeout(f"The hub has not taken its file within {timeout:g} s.", changed="The reload goes on.")

    def stop(self, seconds: float) -> None:
        self._is_stopped = True
        if self._task is not None:
            self._task.stop()
            self._task.join(seconds)

    # -- for the task that writes the heartbeats

    def look(self) -> None:
        """Note the end of a reload, and begin the next if one is due.  Call it before every heartbeat."""
        self.is_outdated = self._is_partition and added.revision(self._hub.file(), self._store) != self._revision
        if self._current is not None and self._current.is_over:
            self._note_outcome(self._current)
            self._finished.append(self._current)
            self._current = None
        if self._current is None and (reload := self._next()) is not None:
            if reload.is_asked_for:
                self.outcome = self.outcome.with_state("reloading")
            self._current, self._drained, self._taken = reload, Signal(), Signal()
            self._task = Task("reload", self._run(reload), self._store.clock)
            self._task.start(self._scheduler)

    def go_on(self) -> None:
        """Call it while `is_draining`, once all tasks have ended.  The last call has the hub take the file."""
        self._drained.set()
        if self._coming is None or self._current is None:
            return
        try:
            self._hub.take(self._coming)
        except (ConfigError, ListenFailed) as error:  # the state or the port has changed since the check
            self._current.error = error
        self._coming, self.is_draining = None, False
        self._taken.set()

    def note_heartbeat(self) -> None:
        """Call it after every heartbeat."""
        while self._finished:
            self._finished.pop().is_reported = True

    def workers(self) -> dict[str, dict[str, Any]]:
        """Return a refusal of the additions as a failing task, in the form of `Worker.status`."""
        status = {"state": "retrying", "error": self.refused_additions, "failures": 1, "succeeded": 0.0}
        return {"additions": status} if self.refused_additions else {}

    def _next(self) -> Reload | None:
        running = self._hub.file()
        if self._is_partition or self._is_stopped:
            return None
        if self._finished and self._finished[-1].is_asked_for:  # its outcome gets into a heartbeat first
            self.due.set()
            return None
        if self._of_program:
            return self._of_program.popleft()
        if (request := reloads.last_request(self._store)) != self.outcome.request:
            self.outcome.request = request
            return Reload(is_asked_for=True)
        if running.partition is None and not self._finished and added.revision(running, self._store) != self._revision:
            return Reload(is_asked_for=False, file=running.without_additions)
        return None

    def _note_outcome(self, reload: Reload) -> None:
        running, node = self._hub.file(), self._store.node.name
        error = "" if reload.error is None else self._explain(reload.error, reload.file)
        if not reload.is_asked_for:
            news = "the office's file" if running.site else "the new tables" + (" or sites" if running.sites else "")
            refusal = error and f"The hub on {node} cannot follow {news}. {error}"
            if refusal not in ("", self.refused_additions):
                log.error("%s", refusal)
            self.refused_additions = refusal
        elif error:
            self.outcome = self.outcome.with_state("refused", error=error)
            log.error("The hub goes on as it was, since it cannot take its file. %s", error)
        else:
            digest, self.refused_additions = shared_digest(running), ""
            self.outcome = Outcome(self.outcome.request, "applied", str(running.path), digest, reload.changes)
            log.info("The hub has reloaded %s. %s", running.path, " ".join(reload.changes), extra={"notice": True})

    def _explain(self, error: Exception, file: HubConfig | None) -> str:
        if isinstance(error, CrdtsyncError):
            text = f"{error.message} {error.hint}".strip()
        else:  # its message may quote a secret of a file that was not read to its end
            text = f"{self._hub.file().path}: Reading it has failed with {describe(error).partition(': ')[0]}."
        return self._hub.file().redact(file.redact(text) if file else text)[:ERROR_LENGTH_MAX]

    # -- the task of one reload

    def _run(self, reload: Reload) -> Steps[None]:
        try:
            running = self._hub.file()
            if (file := self._checked(reload, running)) is not None:
                reload.changes = differences(running, file)
                yield from self._switch(reload, running, file)
        except Exception as error:
            reload.error = error
        reload.is_over = True
        self.due.set()

    def _checked(self, reload: Reload, running: HubConfig) -> HubConfig | None:
        """Return the file with its additions, or None if the hub has those already.  Raises ConfigError."""
        reload.file = reload.file or checks.read_file(running.as_loaded)
        checks.check_bucket(running, reload.file)
        revision = added.revision(reload.file, self._store)
        try:
            file = added.with_additions(reload.file, self._store)
            is_needed = reload.is_asked_for or (file.additions, file.namings) != (running.additions, running.namings)
            is_needed |= file.entities != running.entities  # an answer has made a counter
            is_needed |= (file.systems, file.written, file.sites) != (running.systems, running.written, running.sites)
            if is_needed:
                self._hub.check(file)
        except ConfigError:  # after any other failure, the additions are tried again
            self._revision = self._revision if reload.is_asked_for else revision
            raise
        self._revision = revision
        return file if is_needed else None

    def _switch(self, reload: Reload, running: HubConfig, file: HubConfig) -> Steps[None]:
        self.is_draining = True
        yield from self._await(self._drained)
        try:
            if reload.is_asked_for:
                self._hub.reload_partitions(file)
            self._coming = file
        except Exception as error:
            reload.error, self._coming = error, running
        yield from self._await(self._taken)
        if reload.is_asked_for and reload.error is not None:
            self._revision = []  # it was that of the refused file
            self._hub.reload_partitions(running)
        elif reload.is_asked_for:
            with suppress(Exception):  # the task that keeps a system's sequences fails likewise, and reports it
                set_ranges(self._store.node, file.without_additions)

    def _await(self, signal: Signal) -> Steps[None]:
        """Give the turn to the task that writes the heartbeats.  Raises Closed."""
        self.due.set()
        yield Wait(signal, math.inf)
        if self._is_stopped:
            raise Closed("The hub has stopped.")
