"""The lifecycle of the server process that `crdtsync start` runs.

The process opens the node, starts its servers, reports readiness, and waits for a signal or a stop request. The first
signal starts a graceful shutdown: it stops accepting calls, pushes pending writes to peers and flushes to disk. A
second signal, or the expiry of `stop_timeout`, exits immediately. Acknowledged writes are safe in the WAL.
"""

from __future__ import annotations

import contextlib
import gc
import logging
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from crdtsync.daemon.settings.sources import Effective
from crdtsync.errors import BucketLoading, StartingOver
from crdtsync.membership.workers import FOLDER as WORKERS_FOLDER
from crdtsync.node.node import Node
from crdtsync.node.resources import load_tls, named
from crdtsync.support.memory import allow_memory
from crdtsync.transport.descriptors import raise_limit

if TYPE_CHECKING:
    from crdtsync.daemon.workers.setup import Setup
    from crdtsync.hub import Hub, HubConfig
    from crdtsync.web.context import Context

log = logging.getLogger("crdtsync.process")
T = TypeVar("T")

ADMIN_SOCKET = "admin.sock"
GC_THRESHOLD = 200_000
SWITCH_INTERVAL = 0.001
HUB_MEMORY_ALLOWANCE = 300 << 20
RESYNC_POLL = 0.2  # seconds
# Signals within this many seconds count as one: `timeout` signals both the process and its group, and launchers forward
# signals that the terminal already sent to every process.
DUPLICATE_SIGNAL_WINDOW = 0.2
SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class Stopped(BaseException):
    """Raised by a signal that arrives while the node is opening, to interrupt any wait."""


class Addresses(NamedTuple):
    """The addresses that the process listens on. Disabled listeners are empty."""

    peers: str
    clients: str
    admin: str
    metrics: str
    hint: str  # the value to suggest for `--node`
    webhooks: str = ""
    http: str = ""  # a URL
    redis: str = ""


class Signals:
    """A context manager that installs the signal handlers and restores the previous ones on exit.

    `wait` reads from a pipe instead of waiting on a lock. A signal may be delivered to any thread, or to the main
    thread just before it blocks. A lock wait would then never run the handler, whereas the pipe already holds the
    wakeup byte.
    """

    def __init__(self) -> None:
        self.received, self._at = 0, 0.0  # the first signal and its arrival time
        self._stop_requested = False
        self._opening = True
        self._before: dict[int, Any] = {}

    def __enter__(self) -> Signals:
        self._reading, self._writing = os.pipe()
        os.set_blocking(self._writing, False)
        self._wakeup_before = signal.set_wakeup_fd(self._writing, warn_on_full_buffer=False)
        ignored = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN  # under nohup, keep running without the terminal
        handled = [number for number in SIGNALS if number != signal.SIGHUP or not ignored]
        self._before = {number: signal.signal(number, self._handle) for number in handled}
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)
        signal.set_wakeup_fd(self._wakeup_before)
        os.close(self._reading)
        os.close(self._writing)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        now = time.monotonic()
        if self.received:
            if now - self._at > DUPLICATE_SIGNAL_WINDOW:
                exit_immediately(128 + number)
            return
        self.received, self._at = number, now
        self.stop()
        if self._opening:
            raise Stopped

    def stop(self) -> None:
        """Request shutdown. Safe to call from any thread and from a signal handler."""
        self._stop_requested = True
        with contextlib.suppress(BlockingIOError):  # the pipe is already full of wakeups
            os.write(self._writing, b"\0")

    def ready(self) -> None:
        """Mark the node as open: from now on a signal ends `wait` instead of raising Stopped."""
        self._opening = False

    def wait(self) -> None:
        """Block until a signal or an operator requests shutdown."""
        while not self._stop_requested:
            os.read(self._reading, 1)
        log.info("stopping on %s", self.name)

    @property
    def name(self) -> str:
        """Return the cause of the shutdown, for the log."""
        return signal.Signals(self.received).name if self.received else "an operator's request"


class Deadline:
    """Exits the process if shutdown takes too long."""

    def __init__(self, seconds: float) -> None:
        self._timer = threading.Timer(seconds, exit_immediately, (1,))
        self._timer.daemon = True

    def start(self) -> None:
        """Start the timer. Leaving the `with` block cancels it."""
        self._timer.start()

    def __enter__(self) -> Deadline:
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()


def exit_immediately(status: int) -> None:
    """Exit without any cleanup."""
    with contextlib.suppress(OSError):  # bypass Python's buffers: the signal may have interrupted a write
        os.write(sys.stderr.fileno(), b"crdtsync: exiting immediately; acknowledged writes are safe in the WAL.\n")
    os._exit(status)


def run(
    settings: Effective, directory: Path, on_ready: Callable[[Node, Addresses], None], on_name: Callable[[str], object],
    hub: HubConfig | None = None,
) -> int:  # fmt: skip
    """Run a node, and a hub if one is given, until it is stopped. Return the process's exit code.

    `on_name` is called with the node's name as soon as the certificate or directory provides it. `on_ready` is called
    once the node accepts connections. Raises ConfigError, StoreInUse, ListenFailed, JoinError, OSError and any other
    error from opening a node.
    """
    from crdtsync.service.listener import UNIX, socket_path

    serve, admin = settings.service.serve, settings.service.admin or f"unix:{directory / ADMIN_SOCKET}"
    for what, address in (("serve", serve), ("admin", admin)):
        if address.startswith(UNIX):
            socket_path(what, address)  # validate before creating anything on disk
    workers = _workers_of(settings, directory, hub)
    raise_limit()
    if name := named(settings.config, load_tls(settings.config, directory)).name:
        on_name(name)
    with Signals() as signals, Deadline(settings.service.stop_timeout) as deadline:
        try:
            with ExitStack() as stack:
                node, addresses = _open(stack, settings, directory, admin, signals, on_name, hub, workers)
                signals.ready()
                on_ready(node, addresses)
                notify("READY=1")
                signals.wait()
                notify("STOPPING=1")
                deadline.start()
        except Stopped:
            log.info("stopped on %s before the node was open", signals.name)
        return 128 + signal.SIGINT if signals.received == signal.SIGINT else 0


def _workers_of(settings: Effective, directory: Path, hub: HubConfig | None) -> Setup | None:
    """Return the setup of the node's workers, or None if it has neither partitions nor workers. Raises ConfigError."""
    is_partitioned = hub is not None and any(entity.is_partitioned for entity in hub.entities.values())
    is_asked_for = settings.service.workers > 1 or settings.service.partitions
    if not (is_partitioned or is_asked_for or (directory / WORKERS_FOLDER).is_dir()):
        return None
    from crdtsync.daemon.workers.setup import Setup

    return Setup(settings, directory, hub)


def _open(
    stack: ExitStack, settings: Effective, directory: Path, admin: str, signals: Signals,
    on_name: Callable[[str], object], hub: HubConfig | None, workers: Setup | None,
) -> tuple[Node, Addresses]:  # fmt: skip
    """Open the node and start its servers, registering their cleanup on `stack`."""
    from crdtsync.service import serve

    last = stack.enter_context(ExitStack())  # closed after the node, so health checks work until the end
    web, metrics, url = _serve_web(last, settings)

    def begin(node: Node) -> None:
        on_name(node.name)
        if web is not None:
            web.add_node(node)

    def serve_admin(node: Node) -> contextlib.AbstractContextManager[object]:
        """Answer `crdtsync status` and `crdtsync stop` while the node waits for `bootstrap_expect` nodes."""
        only_admin = {**settings.server, "serve": "", "admin": admin}
        return serve(node, on_stop=lambda: signal.raise_signal(signal.SIGTERM), **only_admin)

    node = stack.enter_context(Node(directory, settings.config, on_open=begin, while_waiting=serve_admin))
    _set_ranges(node, hub)
    server = stack.enter_context(serve(node, on_stop=signals.stop, **{**settings.server, "admin": admin}))
    addresses = Addresses(node.address, server.address, server.admin_address, metrics, server.admin_address, http=url)
    running = _run_hub(stack, node, hub) if workers is None else _run_with_workers(stack, node, hub, workers)
    if running is not None:
        addresses = addresses._replace(webhooks=running.address)
        if web is not None:
            web.add_hub(running)
    if settings.service.redis:  # after the hub has said which keys are its records
        from crdtsync.redis import serve_redis
        from crdtsync.redis.compiled import use_huge_pages
        from crdtsync.support.allocators import tune_malloc

        if hub is None:
            _tune_interpreter()
            use_huge_pages()
            tune_malloc()
        redis = serve_redis(node, settings.service.redis, buckets=settings.service.redis_buckets)
        addresses = addresses._replace(redis=stack.enter_context(redis).address)
    if web is not None:
        web.serve()
        stack.callback(web.stop)
    return node, addresses if settings.service.admin else addresses._replace(hint=str(directory))


def _set_ranges(node: Node, hub: HubConfig | None) -> None:
    """Before any port opens, since a script may take that for the sign to start the application."""
    if hub is not None and node.state != "starting_over":
        from crdtsync.hub.schema.tables.sequences import set_ranges

        with contextlib.suppress(StartingOver, BucketLoading):
            set_ranges(node, hub)


def _run_hub(
    stack: ExitStack, node: Node, hub: HubConfig | None, reload_workers: Callable[[HubConfig], None] | None = None
) -> Hub | None:
    if hub is None:
        return None
    from crdtsync.hub import run as run_hub

    tune_for_hub()
    start = partial(run_hub, node, hub, places_partitions=False, has_set_ranges=True, reload_workers=reload_workers)
    running = stack.enter_context(after_resync(node, start))
    if node.tls is not None and not hub.site:
        from crdtsync.daemon.sites.reception import receive_sites

        stack.enter_context(receive_sites(running))
    return running


def _run_with_workers(stack: ExitStack, node: Node, hub: HubConfig | None, workers: Setup) -> Hub | None:
    """The children stop after the hub, which passes events on to them until then."""
    from crdtsync.daemon.workers.supervisor import Supervisor

    supervisor = stack.enter_context(Supervisor(node, workers))
    running = _run_hub(stack, node, hub, supervisor.reload)
    stack.callback(supervisor.halt)
    supervisor.start(running.partitions.give_up if running is not None and running.partitions is not None else None)
    return running


def after_resync(node: Node, start: Callable[[], T]) -> T:
    """Call `start`, which writes, once the node can. Exiting instead would interrupt its full resync at every start."""
    is_logged = False
    while True:
        with contextlib.suppress(StartingOver, BucketLoading):
            if node.state != "starting_over":
                return start()
        if not is_logged:
            log.warning("%s starts its hub when it has finished copying its data from the cluster", node.name)
            is_logged = True
        time.sleep(RESYNC_POLL)


def tune_for_hub() -> None:
    """Set up a process that runs a hub."""
    _tune_interpreter()
    # In a backlog, the next pages need at once the memory that a checkpoint has freed.
    allow_memory(HUB_MEMORY_ALLOWANCE)


def _tune_interpreter() -> None:
    """Set the interpreter up for a process that runs a hub, or serves Redis clients."""
    # A page of events, or a round of requests, is many small objects that live briefly and have no cycles. With the
    # default threshold, the garbage collector takes a quarter of the hub's time.
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    # After each call to a socket, a thread waits this long for the GIL if another one is computing.
    sys.setswitchinterval(SWITCH_INTERVAL)


def _serve_web(stack: ExitStack, settings: Effective) -> tuple[Context | None, str, str]:
    """Start the HTTP listeners before the store is opened, which can take minutes, so that health checks answer.

    Return what they serve, the address for metrics and the URL of the HTTP server.
    """
    service, config, metrics, url = settings.service, settings.config, "", ""
    if not (service.http or service.metrics):
        return None, metrics, url
    from crdtsync.listener.asgi import Listener
    from crdtsync.web.server import Context, HttpServer

    context = Context(settings.web)
    if service.metrics:
        listener = stack.enter_context(contextlib.closing(Listener(context.probes, service.metrics, "Metrics")))
        metrics = listener.bound_address
        logging.getLogger("crdtsync.metrics").info("metrics on http://%s/metrics", metrics)
    if service.http:
        server = HttpServer(context, service.http, config, service.http_cert, service.http_key, config.insecure)
        url = stack.enter_context(server).url
        log.info("health checks on %s/readyz", url)
    return context, metrics, url


def notify(state: str) -> None:
    """Send a state to systemd (`Type=notify`). Does nothing if NOTIFY_SOCKET is not set."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as channel:
        try:
            channel.sendto(state.encode(), "\0" + address[1:] if address[0] == "@" else address)
        except OSError as error:
            log.warning("cannot notify systemd of %s: %s", state, error)
