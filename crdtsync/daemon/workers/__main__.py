"""The program of a child: a member node that runs the partitions that its parent tells it to hold.

Its arguments are the descriptor of the socket to its parent, and its name, which is there only for `ps` to show.
"""

from __future__ import annotations

import logging
import shlex
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import TYPE_CHECKING

from crdtsync.daemon.logs import configure
from crdtsync.daemon.process import after_resync, tune_for_hub
from crdtsync.daemon.signals import Deadline, Signals, Stopped
from crdtsync.daemon.workers.child import Launch, Order, Reload, Report
from crdtsync.daemon.workers.holder import Holder
from crdtsync.errors import Closed, CrdtsyncError, WaitTimeout
from crdtsync.membership.records import LEFT, MEMBER
from crdtsync.node.node import Node
from crdtsync.support.portable.processes import terminate_self

if TYPE_CHECKING:
    from crdtsync.hub import HubConfig
    from crdtsync.hub.runtime.partitions import PartitionHost

log = logging.getLogger("crdtsync.workers")

REPORT_INTERVAL = 0.5  # seconds
ORDER_INTERVAL = 0.2  # seconds between attempts to carry out the order


class Parent:
    """The connection to the parent. Its thread takes orders and sends reports, whatever the node is busy with."""

    def __init__(self, connection: Connection, on_closed: Callable[[], None]) -> None:
        self._connection, self._on_closed = connection, on_closed
        self._sending = threading.Lock()
        self.order: Order | None = None
        self.reload: Reload | None = None  # the last one
        self.reloaded = 0  # the number of the last one that was carried out
        self.node: Node | None = None  # while it runs
        self.problem = ""
        threading.Thread(target=self._run, name="crdtsync-parent", daemon=True).start()

    def _run(self) -> None:
        with suppress(EOFError, OSError, Closed):
            while not self._needs_restart():
                self.report()
                if self._connection.poll(REPORT_INTERVAL):
                    message = self._connection.recv()
                    if isinstance(message, Reload):
                        self.reload = message
                    else:
                        self.order = message
        self._on_closed()

    def _needs_restart(self) -> bool:
        """Return whether a thread of the node has ended, or someone else than the parent has made it leave."""
        node, order = self.node, self.order
        if node is None or node.closed:
            return False
        return not node.health().alive or (node.state == LEFT and not (order and order.leave))

    def report(self) -> None:
        node = self.node
        health = None if node is None else node.health()
        reasons = [self.problem, *(health.reasons if health else ())]
        report = Report(health is not None and health.ready, " ".join(filter(None, reasons)), self.reloaded)
        with self._sending:
            self._connection.send(report)


class Partitions:
    """The partitions that this process runs. A context manager that stops them."""

    def __init__(self, node: Node, hub: HubConfig | None) -> None:
        """Without a `hub`, the parent is taking the partitions over."""
        from crdtsync.hub.runtime.runner import run_partitions

        self._node, self._hub = node, hub
        self._host: PartitionHost | None = None
        if hub is not None:
            self._host = after_resync(node, lambda: run_partitions(node, hub))

    def __enter__(self) -> Partitions:
        return self

    def __exit__(self, *_: object) -> None:
        if self._host is not None:
            self._host.stop()

    def hold(self, buckets: Sequence[str]) -> None:
        """See `Holder.hold`."""
        from crdtsync.daemon.workers.setup import partitions_of

        give_up = (lambda number: None) if self._host is None else self._host.give_up
        Holder(self._node, partitions_of(self._hub), give_up).hold(buckets)

    def reload(self, hub_text: str) -> None:
        """Raises ConfigError."""
        from crdtsync.hub.config.file import parse

        if self._hub is not None and self._host is not None:
            self._hub = parse(hub_text, self._hub.path)
            self._host.reload(self._hub)


class OrderLoop:
    """A thread that carries out the parent's order and its reloads. As a context manager it runs until the exit."""

    def __init__(self, parent: Parent, node: Node, directory: Path, partitions: Partitions) -> None:
        self._parent, self._node, self._directory, self._partitions = parent, node, directory, partitions
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="crdtsync-orders", daemon=True)

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stopping.wait(ORDER_INTERVAL):
            try:
                self._follow_reload()
                if (order := self._parent.order) is not None and self._node.state == MEMBER:
                    self._parent.problem = self._carry_out(order)
            except CrdtsyncError as error:
                self._parent.problem = error.message

    def _follow_reload(self) -> None:
        if (reload := self._parent.reload) is not None and reload.number != self._parent.reloaded:
            self._partitions.reload(reload.hub_text)
            self._parent.reloaded = reload.number

    def _carry_out(self, order: Order) -> str:
        """Return what the operator has to see to, or ""."""
        self._partitions.hold(order.buckets)
        if self._node.rescue.names():
            command = f"crdtsync rescue show --node {shlex.quote(str(self._directory))}"
            return f"It has rescue files, and cannot be removed until they are replayed or dropped. See `{command}`."
        if order.leave:
            with suppress(WaitTimeout):  # it goes on leaving
                self._node.leave(timeout=0)
        return ""


def _open(stack: ExitStack, launch: Launch, parent: Parent, signals: Signals) -> Node:
    from crdtsync.hub.config.file import parse
    from crdtsync.service import serve

    hub = None if launch.hub_path is None else parse(launch.hub_text, launch.hub_path)
    node = stack.enter_context(Node(launch.directory, launch.config))
    stack.enter_context(serve(node, on_stop=signals.stop, **launch.server))
    if hub is not None:
        tune_for_hub()
    partitions = stack.enter_context(Partitions(node, hub))
    stack.enter_context(OrderLoop(parent, node, launch.directory, partitions))
    return node


def _run(connection: Connection, launch: Launch) -> int:
    with Signals() as signals, Deadline(launch.stop_timeout) as deadline:

        def stop() -> None:
            deadline.start()
            if not signals.received:  # a signal, because only that interrupts the opening of the node
                terminate_self()

        parent = Parent(connection, stop)
        try:
            with ExitStack() as stack:
                node = _open(stack, launch, parent, signals)
                signals.ready()
                parent.node = node
                log.info("%s is ready: peers %s", node.name, node.address)
                signals.wait()
                parent.node, parent.problem = None, ""
        except Stopped:
            pass
        except (CrdtsyncError, OSError) as error:
            parent.problem = (
                f"{error.message} {error.hint}".rstrip() if isinstance(error, CrdtsyncError) else str(error)
            )
            with suppress(OSError):
                parent.report()  # the parent logs it
            return 1
    return 0


def main() -> int:
    connection = Connection(int(sys.argv[1]))
    with suppress(EOFError, ConnectionError):  # the parent has ended
        launch: Launch = connection.recv()
        configure(launch.log_format, launch.log_level, launch.config.name)
        return _run(connection, launch)
    return 0


if __name__ == "__main__":
    sys.exit(main())
