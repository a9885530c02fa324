"""What tracing costs the hub: CPU time per event from a stream to one target, relative to tracing off.

    python -m benchmarks.micro.tracing [--repetitions N] [--other TREE]

Both systems are in memory, so the hub's own work is all there is. The time includes encoding and exporting the spans
to a receiver in another process. Each variant has its own process. They take turns, and the median of the ratios
within a round counts. `--other` adds the crdtsync of another source tree, with tracing off.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from statistics import median
from typing import Any

import crdtsync
from crdtsync import hub
from crdtsync.hub.commerce.orders.together import WholeDocuments
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WorkerContext
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.batches import Batches
from crdtsync.hub.stages.outbound.flows import OutboundFlows
from crdtsync.hub.stages.outbound.loop import DeliveryLoop

EVENTS, PAGE = 500, 100
POLICIES = {"mirrored": "lww", "merged": "max"}
FILE = """
[entities.item.fields]
price = "{policy}"
[systems.source]
type = "__main__:Memory"
[systems.target]
type = "__main__:Memory"
[[flows]]
system = "source"
entity = "item"
direction = "in"
[[flows]]
system = "target"
entity = "item"
direction = "out"
"""


class Memory(hub.Connector):
    marks_own_writes = True

    def stream(self, position: Any) -> Iterator[hub.Page]:
        for start in range(0, EVENTS, PAGE):
            rows = [{"id": str(n), "title": f"Item {n}", "price": n} for n in range(start, start + PAGE)]
            yield hub.Page([hub.Event("", row, version=1) for row in rows])

    def write(self, flow: hub.Flow, writes: Sequence[hub.Write]) -> list[hub.Result]:
        return [hub.Result() for _ in writes]


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


def measure(text: str) -> float:
    """Return CPU seconds per event. One thread applies and delivers each page, which keeps the batches equal."""
    config, spans = hub.parse(text), None
    if "tracing" in text:
        from crdtsync.hub.stages.tracing.startup import spans_for  # another tree may lack it

        spans = spans_for(config, "benchmark")
    with tempfile.TemporaryDirectory() as folder, crdtsync.open(folder) as node:
        pipeline = Pipeline(node, config, spans) if spans else Pipeline(node, config)
        intake = Intake(pipeline, "source")
        context, compounds = (
            WorkerContext(config, pipeline.state, pipeline.stats),
            WholeDocuments(config, pipeline.state),
        )
        source = Source(pipeline, context, "target")
        flows = OutboundFlows(pipeline, context, "target", source, None, lambda _: None, compounds)
        delivery = flows.deliveries["target.item"]
        loop = DeliveryLoop(delivery.worker, [delivery], Batches())
        if spans:
            spans.tracer.open()
        started = time.process_time()
        for page in new_connector(config, "source").stream(None):
            intake.apply(page.events, Origin("stream", time.time()))
            list(loop.turn([delivery]))
        if spans:
            spans.tracer.close()
        return (time.process_time() - started) / EVENTS


def start_child(tree: Path) -> subprocess.Popen[str]:
    command, pipe = [sys.executable, "-P", __file__, "--child"], subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=os.environ | {"PYTHONPATH": str(tree)})


def ask(child: subprocess.Popen[str], text: str) -> float:
    assert child.stdin and child.stdout
    print(json.dumps(text), file=child.stdin, flush=True)
    return float(child.stdout.readline())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repetitions", type=int, default=15)
    parser.add_argument("--other", type=Path)
    parser.add_argument("--child", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.child:
        for line in sys.stdin:
            print(measure(json.loads(line)), flush=True)
        return
    server, here = ThreadingHTTPServer(("127.0.0.1", 0), Receiver), Path(__file__).parents[2]
    threading.Thread(target=server.serve_forever, daemon=True).start()
    tracing = f'[hub.tracing]\nendpoint = "http://127.0.0.1:{server.server_port}"\n'
    variants = {"off": (here, "")} | {f"ratio {r}": (here, f"{tracing}ratio = {r}") for r in (0.01, 0.1, 1)}
    if options.other:
        variants["other tree"] = (options.other, "")
    children = {name: start_child(tree) for name, (tree, _) in variants.items()}
    for path, policy in POLICIES.items():
        rounds = [
            {name: ask(children[name], FILE.format(policy=policy) + table) for name, (_, table) in variants.items()}
            for _ in range(options.repetitions + 1)
        ][1:]  # the first one warms up
        for name in variants:
            seconds, ratio = median(each[name] for each in rounds), median(each[name] / each["off"] for each in rounds)
            print(f"{path:9}{name:12}{seconds * 1e6:7.0f} us per event{ratio:7.2f} x off", flush=True)
    for child in children.values():
        child.communicate()


if __name__ == "__main__":
    main()
