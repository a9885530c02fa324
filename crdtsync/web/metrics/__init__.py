"""Prometheus metrics and health checks over HTTP.

    server = MetricsServer(node, "127.0.0.1:9420")      # /metrics, /livez, /readyz
    server.start()
    ...
    server.close()

`definitions` lists the metrics, `samples` extracts their values from a node's `status()`, `collector` passes them to
prometheus_client, `hub` adds a hub's metrics, and `probes` and `server` serve them.
docs/reference/metrics.md describes every one.
"""

from __future__ import annotations

from crdtsync.web.metrics.server import MetricsServer

__all__ = ["MetricsServer"]
