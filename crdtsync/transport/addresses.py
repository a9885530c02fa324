"""Listen and dial addresses, and their gRPC options. The options bound every resource and ignore the environment."""

from __future__ import annotations

import socket
from typing import Any

from crdtsync.config import HOST_CHARACTERS, Config, check_address, milliseconds, split_address
from crdtsync.errors import ConfigError, ListenFailed
from crdtsync.settings.http_proxy import parse_proxy
from crdtsync.support.portable.sockets import ignore_closed_connections
from crdtsync.transport.base import DRAIN_TIMEOUT
from crdtsync.transport.descriptors import connection_limit

CLIENT_PORT = "It is a client port."  # begins the error with which a client port answers a peer
CONNECTION_AGE_FACTOR = 1.2  # the server closes a connection that is this many times older than connection_age_max

# gRPC accepts frames up to this multiple of message_bytes_max, so that our decoder can reject them with a clear error.
# When gRPC itself rejects a larger frame, only the sender learns why, and a receiving server sees no error at all.
RECEIVE_LIMIT_FACTOR = 2
CALL_HEADER_BYTES = 1024  # what a call between members adds to its body


def resolve_listen_address(what: str, address: str, insecure: bool) -> str:
    """Resolve a listen address to one "ip:port" and check that it can be bound.

    Given a host name, gRPC would report success after binding only some of its addresses. `what` is the name of the
    setting, for error messages. Raises ListenFailed, ConfigError or InsecureAddress.
    """
    check_address(what, address, insecure)
    host, port = split_address(what, address)
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        family, kind, _, _, sockaddr = min(found, key=lambda entry: entry[0] != socket.AF_INET)
        with socket.socket(family, kind) as probe:  # gRPC's own bind error gives no reason
            ignore_closed_connections(probe)
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            probe.bind(sockaddr)
            probe.listen(1)
    except OSError as error:
        raise ListenFailed(f"Cannot listen on {address}: {error.strerror or error}.") from error
    return f"[{sockaddr[0]}]:{port}" if family == socket.AF_INET6 else f"{sockaddr[0]}:{port}"


def dial_target(address: str, config: Config) -> tuple[str, list[tuple[str, Any]]]:
    """Return the gRPC target and channel options for an address.

    Addresses come from peers, so anything that gRPC could parse as a URI scheme is rejected.
    """
    host, port = split_address("The address", address)
    if not port or not HOST_CHARACTERS.issuperset(host):
        raise ConfigError(f"Cannot connect to {address!r}: expected a valid host and a port other than 0.")
    check_address("The address", address, config.anywhere)
    options = client_options(config)
    target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    if not config.connect_proxy:
        return f"dns:///{target}", options
    proxy = parse_proxy(config.connect_proxy)
    if proxy.header:
        options.append(("grpc.http_connect_headers", proxy.header))
    # Unlike grpc.http_proxy, this form uses the proxy even if the environment's no_proxy matches the target.
    return f"dns:///{proxy.address}", [*options, ("grpc.http_connect_server", target)]


def _common_options(config: Config) -> list[tuple[str, Any]]:
    return [
        ("grpc.max_receive_message_length", RECEIVE_LIMIT_FACTOR * config.message_bytes_max),
        ("grpc.max_send_message_length", config.message_bytes_max + CALL_HEADER_BYTES),
        ("grpc.max_metadata_size", 8192),
        ("grpc.absolute_max_metadata_size", 16384),
        ("grpc.keepalive_time_ms", milliseconds(config.keepalive_interval)),
        ("grpc.keepalive_timeout_ms", milliseconds(config.keepalive_timeout)),
        # the effective timeout; the default is a minute
        ("grpc.http2.ping_timeout_ms", milliseconds(config.keepalive_timeout)),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.enable_channelz", 0),
    ]


def server_options(config: Config, encrypted: bool) -> list[tuple[str, Any]]:
    """Return the server's gRPC options: no port sharing, few streams per connection, and a short idle timeout.

    An `encrypted` connection is closed soon after its link was due for renewal. Otherwise a peer could keep opening
    streams on it after its certificate has expired or its CA is no longer trusted.
    """
    return [
        *_common_options(config),
        ("grpc.so_reuseport", 0),
        ("grpc.max_concurrent_streams", 8),
        ("grpc.max_allowed_incoming_connections", connection_limit("listen", config.connections_max)),
        ("grpc.server_handshake_timeout_ms", milliseconds(config.connect_timeout)),
        ("grpc.max_connection_idle_ms", milliseconds(config.connect_timeout)),
        *(_age_options(config) if encrypted else ()),
        # Our nodes ping every keepalive_interval. A peer that pings much faster is disconnected.
        ("grpc.http2.min_ping_interval_without_data_ms", milliseconds(config.keepalive_interval / 2)),
    ]


def _age_options(config: Config) -> list[tuple[str, Any]]:
    """Return the connection age limit. Even with gRPC's 10% jitter, both sides renew the link before it applies."""
    return [
        ("grpc.max_connection_age_ms", milliseconds(CONNECTION_AGE_FACTOR * config.connection_age_max)),
        ("grpc.max_connection_age_grace_ms", milliseconds(DRAIN_TIMEOUT)),
    ]


def client_options(config: Config) -> list[tuple[str, Any]]:
    """Return a dial's gRPC options: its own connection, and no retries, service config or environment proxy."""
    return [
        *_common_options(config),
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.enable_retries", 0),
        ("grpc.service_config_disable_resolution", 1),
        ("grpc.enable_http_proxy", 0),
    ]
