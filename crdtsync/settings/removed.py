"""The settings of release 0.7.0 that have become constants, and the error for a user who still gives one."""

from __future__ import annotations

from crdtsync.errors import ConfigError

OF_NODE = (
    "tls_reload_interval", "flush_bytes", "slice_rows", "joining_expiry", "suspect_phi", "credit_parts",
    "transfers_out_max", "staged_bytes_max", "parked_bytes_max", "max_clock_skew_alarm", "fan_out", "full_mesh_max",
    "links_max", "frame_batch_bytes", "link_drain_timeout", "conflicts_kept",
)  # fmt: skip
OF_SERVER = (
    "metadata_bytes_max", "stall_max", "window_bytes", "heartbeat", "work_bytes_max", "backlog_max", "streams_max",
    "inline_bytes", "handshake_timeout", "connection_idle_max", "ping_interval_min",
)  # fmt: skip
OF_BUILD = ("kernels", "pure")  # existed only as environment variables
OF_CLIENT = (
    "lane_idle", "page_items", "page_bytes", "watch_ahead", "watch_heartbeat", "stream_operations", "stream_bytes",
    "stream_window",
)  # fmt: skip


def removed_setting(name: str, origin: str = "") -> ConfigError:
    """`origin` says where the setting was given, unless it was a keyword argument."""
    where = f"{origin}: " if origin else ""
    return ConfigError(f"{where}{name} is not a setting any more, since its value is fixed.", hint="Remove it.")
