"""What a trial needs to run in real time: a process for each node, lines on loopback, and threads."""

import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

from crdtsync.devtools.demo.line import Line
from crdtsync.devtools.ports import free_port
from tests.cli.running import environment
from tests.hub.careless.hub import Hub
from tests.hub.randomised.nodes import Nodes

COMMAND_SECONDS = 300
FROZEN_SECONDS_MAX = 2


@contextmanager
def processes(plan, folder, sites):
    runtime = Processes(plan.setup, folder, sites)
    with ExitStack() as stack:
        for line in runtime.lines.values():
            stack.enter_context(line)
        stack.callback(runtime.hub.kill)
        yield runtime


class Processes:
    """A trial's runtime.  `hub` is one hub or `Nodes`, and `lines` has the sites that can be cut off.

    One hub reaches a server through its line, and the application does so directly.  A site's node dials the office
    through its line.  In a mesh, the branches listen too, so all nodes find each other and need no line.
    """

    def __init__(self, setup, folder, sites):
        if setup.has_nodes:
            port = free_port()
            self.lines = {site: Line(port) for site in sites[1:]}
            nodes = {sites[0]: _node(folder, sites[0], "--listen", f"127.0.0.1:{port}")}
            for site, line in self.lines.items():
                listen = f"127.0.0.1:{free_port()}" if setup.is_mesh else ""
                nodes[site] = _node(folder, site, "--listen", listen, "--join", line.address)
            self.hub = Nodes(folder, nodes)
        else:
            self.lines = {site: Line(site.server.port) for site in sites if site.server and setup.has_lines}
            # A table that comes back keeps its interleaved ids only if `hub init` can ask the hub.
            self.hub = Hub(folder, "", has_admin_socket=setup.is_interleaved and setup.changes_file)
            self.hub.file.unlink()  # `hub init` writes it

    def run_beside(self, job, steps):
        """Return the job's result.  The steps run meanwhile and to their end, and each yields the pause after it."""
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(job)
            for pause in steps:
                time.sleep(pause)
            return running.result()

    def in_background(self, steps):
        """Start steps that yield their pauses.  Return a function that ends them, and raises what they have raised."""
        stopping, pool = threading.Event(), ThreadPoolExecutor(1)

        def run():
            with closing(steps):
                any(map(stopping.wait, steps))

        def stop():
            stopping.set()
            pool.shutdown()
            running.result()

        running = pool.submit(run)
        return stop

    def end_step(self, dice):
        """The hub has worked during the step, so it needs no pause."""

    def hold_locks(self, seconds):
        """Pause within a transaction."""
        time.sleep(seconds)

    @contextmanager
    def briefly_frozen(self):
        """Freeze the hub.  It may hold a lock that the block needs, so it is not kept waiting for long."""
        ended = threading.Event()

        def freeze():
            with self.hub.frozen():
                ended.wait(FROZEN_SECONDS_MAX)

        with ThreadPoolExecutor(1) as pool:
            pool.submit(freeze)
            try:
                yield
            finally:
                ended.set()

    def remove(self, options, kill_after=None):
        """Run `hub remove`, and return its exit code and output.  It may be killed so many seconds into its work."""
        hub = self.hub
        node = hub.address if hub.is_running else str(hub.file.parent / "node")
        command = [sys.executable, "-m", "crdtsync", "hub", "remove", str(hub.file), *options, "--yes", "--node", node]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, cwd=hub.file.parent, env=environment(), text=True, **pipes) as process:
            try:
                if kill_after is not None:
                    process.stdout.readline()
                    time.sleep(kill_after)
                    process.kill()
                output, _ = process.communicate(timeout=COMMAND_SECONDS)
            finally:
                process.kill()
        return process.returncode, output


def _node(folder, site, *options):
    (folder / site.name).mkdir()
    return Hub(folder / site.name, "", options=["--name", site.name, *options])
