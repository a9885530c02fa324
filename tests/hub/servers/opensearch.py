"""A single OpenSearch node from conda-forge.  That build has no security plugin."""

import os
import shutil

import pytest
import urllib3

from crdtsync.devtools.ports import free_port
from tests.hub.servers import Server, absent, installed
from tests.system.integration.waiting import until

# The quick compiler alone and the simplest collector shorten the start.
JVM_OPTIONS = "-Xms384m -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Xshare:auto"
MODULES = ("transport-netty4",)  # each further one slows the start


class OpenSearchServer(Server):
    unprivileged = True
    start_seconds = 240

    def __init__(self):
        self.prefix = installed("opensearch")
        original = self.prefix / "libexec/opensearch"
        if not original.is_dir():
            absent("OpenSearch is not installed (run .ci/servers)")
        super().__init__()
        self.url, self.http = f"http://127.0.0.1:{self.port}", urllib3.PoolManager(retries=False, timeout=60)
        self.home = self._make_home(original)

    def _make_home(self, original):
        """OpenSearch writes to its home, so each server gets its own, with links to the libraries."""
        home = self.folder / "home"
        for name in ("logs", "plugins", "modules", "tmp"):
            (home / name).mkdir(parents=True)
        for name in ("bin", "config", *(f"modules/{module}" for module in MODULES)):
            shutil.copytree(original / name, home / name)
        for name in ("lib", "agent"):
            (home / name).symlink_to(original / name)
        options = home / "config/jvm.options"
        kept = [line for line in options.read_text().splitlines() if "G1" not in line and "-Xlog" not in line]
        options.write_text("\n".join(kept))
        for path in (home, *home.rglob("*")) if self.user else ():
            os.chown(path, self.user["user"], self.user["group"], follow_symlinks=False)
        return home

    def command(self):
        settings = {
            "discovery.type": "single-node",
            "network.host": "127.0.0.1",
            "http.port": self.port,
            "http.max_content_length": "1mb",
            "transport.port": free_port(),
            "cluster.routing.allocation.disk.threshold_enabled": "false",
            "indices.breaker.total.use_real_memory": "false",
        }
        return [self.home / "bin/opensearch", *(f"-E{name}={value}" for name, value in settings.items())]

    def environment(self):
        return {
            "OPENSEARCH_JAVA_HOME": str(self.prefix / "lib/jvm"),
            "OPENSEARCH_JAVA_OPTS": JVM_OPTIONS,
            "OPENSEARCH_TMPDIR": str(self.home / "tmp"),
        }

    def ready(self):
        try:
            return super().ready() and self.request("GET", "_cluster/health").get("status") in ("yellow", "green")
        except urllib3.exceptions.HTTPError:
            return False

    def request(self, method, path, body=None):
        """The JSON of the response, whatever its status."""
        return self.http.request(method, f"{self.url}/{path}", json=body).json()

    def documents(self, index):
        """What a search of an index finds now, by id."""

        def search():
            self.request("POST", f"{index}/_refresh")
            found = self.request("GET", f"{index}/_search?size=10000&ignore_unavailable=true")
            return found.get("status") != 503 and found  # the shard of a new index has not started yet

        return {hit["_id"]: hit["_source"] for hit in until(search, every=0.05)["hits"]["hits"]}

    def kill(self):
        self.http.clear()
        super().kill()


@pytest.fixture(scope="session")
def opensearch_server():
    """Has `url`, `request` and `documents`.  Tests share it, so give each its own index."""
    with OpenSearchServer() as server:
        yield server
