"""Receivers on loopback for tests of tracing: an OTLP collector, over HTTP or gRPC, and a target for webhooks."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as pb
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc as service
from opentelemetry.proto.trace.v1.trace_pb2 import Status

from tests.hub.helpers import until


class Server(ThreadingHTTPServer):
    """Keeps the requests that it gets.  It answers with `statuses`, then with 200, once `answering` is set."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.requests, self.statuses = f"http://127.0.0.1:{self.server_port}", [], []
        self.answering = threading.Event()
        self.answering.set()

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.answering.set()
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        self.server.requests.append(SimpleNamespace(path=self.path, headers=self.headers, body=body))
        self.server.answering.wait()
        self.send_response(self.server.statuses.pop(0) if self.server.statuses else 200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class Collector(Server):
    def spans(self, name=""):
        """The spans so far whose names start with `name`, by their start."""
        found = [
            _span(span, group.resource)
            for request in list(self.requests)
            for group in pb.ExportTraceServiceRequest.FromString(request.body).resource_spans
            for scope in group.scope_spans
            for span in scope.spans
            if span.name.startswith(name)
        ]
        return sorted(found, key=lambda span: span.start)

    def wait(self, name, count=1):
        until(lambda: len(self.spans(name)) >= count)
        return self.spans(name)

    def path_to(self, span):
        """The names from the first ancestor that the collector has down to a span."""
        parents = [other for other in self.spans() if (other.trace, other.id) == (span.trace, span.parent)]
        return [*(self.path_to(parents[0]) if parents else ()), span.name]

    @contextmanager
    def over_grpc(self):
        """Also receive over gRPC.  Yields the URL."""

        def export(request, _):
            self.requests.append(SimpleNamespace(body=request.SerializeToString()))
            return pb.ExportTraceServiceResponse()

        with ThreadPoolExecutor(1) as pool:
            server = grpc.server(pool)
            service.add_TraceServiceServicer_to_server(SimpleNamespace(Export=export), server)
            port = server.add_insecure_port("127.0.0.1:0")
            server.start()
            try:
                yield f"http://127.0.0.1:{port}"
            finally:
                server.stop(0).wait()


def _span(span, resource):
    return SimpleNamespace(
        name=span.name, trace=span.trace_id.hex(), id=span.span_id.hex(), parent=span.parent_span_id.hex(),
        start=span.start_time_unix_nano, failed=span.status.code == Status.STATUS_CODE_ERROR,
        attributes=_values(span.attributes), resource=_values(resource.attributes),
        events=[event.name for event in span.events], links=[link.trace_id.hex() for link in span.links],
    )  # fmt: skip


def _values(attributes):
    return {item.key: getattr(item.value, item.value.WhichOneof("value")) for item in attributes}
