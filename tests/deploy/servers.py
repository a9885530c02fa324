"""Prometheus, Alertmanager and a webhook receiver on loopback."""

import json
import subprocess
import threading
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import yaml

from tests.hub.servers import Server, program

ADVICE = "run .ci/servers"


def run(*command, stdin="", **options):
    """Run a program that must succeed, and return its standard output."""
    done = subprocess.run(
        [str(part) for part in command], input=stdin, capture_output=True, text=True, timeout=120, **options
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Monitor(Server):
    """A server of the Prometheus family. `config` is the content of its configuration file."""

    name = ""

    def __init__(self, config):
        self.program = program(self.name, advice=ADVICE)
        super().__init__()
        self.address = f"127.0.0.1:{self.port}"
        (self.folder / "config.yml").write_text(yaml.safe_dump(config))

    def command(self):
        return [self.program, "--config.file=config.yml", f"--web.listen-address={self.address}"]

    def ready(self):
        try:
            with urllib.request.urlopen(f"http://{self.address}/-/ready", timeout=10):
                return True
        except OSError:
            return False


class Alertmanager(Monitor):
    name = "prometheus-alertmanager"

    def command(self):
        return [*super().command(), "--storage.path=data", "--cluster.listen-address="]


class Prometheus(Monitor):
    name = "prometheus"

    def command(self):
        return [*super().command(), "--storage.tsdb.path=data", "--rules.alert.resend-delay=1s"]

    def api(self, path, **query):
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(query)}"
        with urllib.request.urlopen(url, timeout=60) as response:
            return json.load(response)["data"]

    def value(self, query):
        """Return the value of the query's only series, or None if there is none."""
        found = self.api("query", query=query)["result"]
        assert len(found) <= 1, found
        return float(found[0]["value"][1]) if found else None


class Receiver(ThreadingHTTPServer):
    """Calls `handle(path, body)` for each POST of JSON, and responds with the status that it returns."""

    def __init__(self, handle):
        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                self.send_response(handle(self.path, json.loads(self.rfile.read(int(self.headers["Content-Length"])))))
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.05,)).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
