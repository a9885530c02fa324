"""gRPC channel setup: options, method names, credentials and diagnosis of failed connections."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from crdtsync.client.core.failures import CallFailed
from crdtsync.client.core.nodes import UNIX, Node
from crdtsync.config import ConnectConfig, milliseconds
from crdtsync.errors import Denied
from crdtsync.security.credentials import channel_credentials, name_options
from crdtsync.security.diagnosis import Diagnosis, diagnose
from crdtsync.security.files import TlsFiles
from crdtsync.security.hello import host_name
from crdtsync.security.identity import ANY_NODE, server_name
from crdtsync.security.loopback import TRUST_PORT, distrust_listener
from crdtsync.support.channel_states import TRANSIENT_FAILURE, state_of
from crdtsync.support.clock import monotonic

SERVICE = "/crdtsync.v1.Data/"
ENVELOPE_BYTES = 6  # that a SingleReply adds to a response
RESOLVE_INTERVAL = 0.25  # seconds between DNS lookups of an unreachable node, at least; gRPC's default is 30
RECONNECT_MIN, RECONNECT_MAX = 20, 200  # ms between gRPC's own reconnects; short, since `retry` does the backoff


def method(name: str) -> str:
    """Return the full gRPC path of a Data method. A full path is returned unchanged."""
    return name if name.startswith("/") else SERVICE + name


class ChannelFactory:
    """Creates the channels of one client."""

    def __init__(self, config: ConnectConfig) -> None:
        """Raises CertificateError."""
        self._config = config
        self._files = TlsFiles.of(config)
        self._created: dict[Node, tuple[float, str, bool]] = {}  # of each channel: when, target, `names_host`
        self.metadata = (("authorization", f"Bearer {config.token}"),) if config.token else ()  # of every call
        self._name = server_name(config.tls_node) if config.tls_node else ANY_NODE

    def renewed(self) -> bool:
        """Return whether the TLS files have been replaced, in which case the channels must be recreated."""
        return self._files is not None and self._files.reload()

    def must_resolve(self, node: Node, channel: Any) -> bool:
        """Return whether to replace a channel that cannot connect: it is outdated, or needs a new DNS lookup.

        After a failed lookup, as while a pod restarts, gRPC backs off for up to two minutes, and no option shortens
        that. Such a channel fails every call at once, so closing it interrupts none.
        """
        if channel is None:
            return False
        created, target, names_host = self._created[node]
        if (target, names_host) != (node.target, node.names_host):
            return True
        return node.resolved and monotonic() - created >= RESOLVE_INTERVAL and state_of(channel) == TRANSIENT_FAILURE

    def channel(self, grpc: Any, node: Node) -> Any:
        """Create a channel with `grpc`, which is that module or grpc.aio. Unix sockets never use TLS."""
        self._created[node] = monotonic(), node.target, node.names_host
        if self._files is None or node.address.startswith(UNIX):
            return grpc.insecure_channel(node.target, options(self._config))
        host = host_name(node.address) if node.names_host else ""
        chosen = [*options(self._config), *name_options(self._name_of(node), host)]
        return grpc.secure_channel(node.target, channel_credentials(self._files), chosen)

    def method(self, channel: Any, kind: str, name: str) -> Callable[..., Any]:
        """Return a channel's callable for a method of a `kind` such as "unary_unary". It sends the token, if any."""
        call: Callable[..., Any] = getattr(channel, kind)(method(name))
        return partial(call, metadata=self.metadata) if self.metadata else call

    def check_listener(self, node: Node) -> None:
        """Raise CallFailed if the loopback port that has answered Describe may be another user's.

        A token is the way to the node of another user, so a client that has one does not ask.
        """
        if self._config.anywhere or self._config.token or node.address.startswith(UNIX):
            return
        if reason := distrust_listener(node.address):
            node.identified = False
            raise CallFailed(reason, Denied(reason, hint=TRUST_PORT), maybe_applied=False)

    def diagnose(self, node: Node) -> Diagnosis | None:
        """Probe why a node is unreachable. Takes at most two seconds."""
        if node.address.startswith(UNIX):
            return None
        return diagnose(node.address, self._files.material if self._files is not None else None, self._name_of(node))

    def _name_of(self, node: Node) -> str:
        """Return the DNS name that the node's certificate must have."""
        return server_name(node.expected) if node.expected else self._name


def options(config: ConnectConfig) -> list[tuple[str, Any]]:
    """Return the channel options: no gRPC-level retries, no proxy, and no connection shared with another client."""
    return [
        ("grpc.max_receive_message_length", config.message_bytes_max + ENVELOPE_BYTES),
        ("grpc.max_send_message_length", config.message_bytes_max),
        ("grpc.max_metadata_size", 8192),
        ("grpc.absolute_max_metadata_size", 16384),
        ("grpc.keepalive_time_ms", milliseconds(config.keepalive_interval)),
        ("grpc.keepalive_timeout_ms", milliseconds(config.keepalive_timeout)),
        ("grpc.http2.max_pings_without_data", 0),  # else gRPC throttles the pings of an idle watch to one a minute
        ("grpc.http2.ping_timeout_ms", milliseconds(config.keepalive_timeout)),
        ("grpc.initial_reconnect_backoff_ms", RECONNECT_MIN),
        ("grpc.min_reconnect_backoff_ms", milliseconds(config.connect_timeout)),
        ("grpc.max_reconnect_backoff_ms", RECONNECT_MAX),
        ("grpc.dns_min_time_between_resolutions_ms", milliseconds(RESOLVE_INTERVAL)),
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.enable_retries", 0),
        ("grpc.service_config_disable_resolution", 1),
        ("grpc.enable_http_proxy", 0),
        ("grpc.enable_channelz", 0),
    ]
