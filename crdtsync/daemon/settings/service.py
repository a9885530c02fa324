"""Settings of the `crdtsync start` process, as opposed to those of its node."""

from __future__ import annotations

import re

import msgspec

from crdtsync.config import SECONDS_MAX, Config, check_address, check_can_serve, is_socket
from crdtsync.errors import ConfigError
from crdtsync.redis import settings as redis
from crdtsync.settings.bounds import INTEGER_MAX
from crdtsync.web.addresses import check_http, check_metrics

LISTEN = "127.0.0.1:7400"  # default address for peers
SERVE = "127.0.0.1:7410"  # default address for clients, and the default `--node` of data commands
LOG_FORMATS = ("text", "json")
LOG_LEVELS = ("debug", "info", "warning", "error")


class ServiceSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Settings of the process. They have the same sources and naming rules as the node's settings."""

    # -- process
    directory: str = ""  # data directory, which is the argument DIR of `crdtsync start`
    serve: str = SERVE  # address for clients, as host:port or unix:PATH; if it is empty, which is the default on an
    # edge node, the node does not listen for clients
    admin: str = ""  # address for admin commands, host:port or unix:PATH; empty means unix:DIR/admin.sock
    http: str = ""  # host:port for the console, the JSON API, metrics and health checks, usually port 7420; empty: none
    http_cert: str = ""  # PEM certificate for HTTPS; if it is empty, the node uses tls_cert, or plain HTTP if that is
    # empty too
    http_key: str = ""  # PEM key of http_cert
    metrics: str = ""  # host:port for metrics and health checks alone, in plain HTTP; empty: none
    redis: str = ""  # host:port for Redis clients, usually port 6379; empty: none
    redis_buckets: tuple[str, ...] = ()  # names of the buckets that hold the Redis databases 0, 1 and so on; by default
    # they are "default", "redis-1" and so on
    log_format: str = "text"  # text, or json for one object per line
    log_level: str = "info"  # minimum log level: debug, info, warning or error
    workers: int = 1  # number of processes that share the hub's partitions on this machine, including the node's own
    # process
    partitions: str = ""  # the hub's partitions that this machine holds, such as "0-3,8", or "none"; empty: all

    stop_timeout: float = 25.0  # seconds allowed for a graceful shutdown; then the process exits, without data loss

    def validate(self) -> ServiceSettings:
        """Return self, or raise a ConfigError that names the invalid setting and its allowed values."""
        if not 0 < self.stop_timeout <= SECONDS_MAX:  # also rejects NaN
            raise ConfigError(
                f"stop_timeout is {self.stop_timeout}; it must be above 0 and at most {SECONDS_MAX:,.0f}."
            )
        for name, allowed in (("log_format", LOG_FORMATS), ("log_level", LOG_LEVELS)):
            if getattr(self, name) not in allowed:
                raise ConfigError(f"{name} is {getattr(self, name)!r}; it must be one of {', '.join(allowed)}.")
        if self.workers < 1:
            raise ConfigError(f"workers is {self.workers}; it must be at least 1, which is the node itself.")
        if self.workers > INTEGER_MAX["workers"]:
            raise ConfigError(f"workers is too large; it may be at most {INTEGER_MAX['workers']:,}.")
        partition_numbers(self.partitions)
        redis.database_buckets(self.redis_buckets)
        return self


def partition_numbers(text: str) -> list[int] | None:
    """Return the sorted numbers in the setting `partitions`, or None for all. Raises ConfigError."""
    if not text:
        return None
    numbers: set[int] = set()
    for part in () if text == "none" else text.split(","):
        match = re.fullmatch(r"([0-9]{1,4})(?:-([0-9]{1,4}))?", part.strip())
        if match is None or int(match[1]) > int(match[2] or match[1]):
            raise ConfigError(f'partitions is {text!r}; it must be numbers and ranges such as "0-3,8", or "none".')
        numbers.update(range(int(match[1]), int(match[2] or match[1]) + 1))
    return sorted(numbers)


def check_listeners(service: ServiceSettings, config: Config) -> None:
    """Check that a node with `config` may listen on these addresses. Raises ConfigError or InsecureAddress."""
    for what, address in (("serve", service.serve), ("admin", service.admin)):
        if address and not is_socket(what, address):
            check_address(what, address, config.anywhere)
            check_can_serve(what, address, config)
    if service.metrics:
        check_metrics(service.metrics, config.insecure)
    if service.http and not service.http_cert:
        check_can_serve("http", service.http, config)
    if service.http:
        check_http(service.http, config, service.http_cert, service.http_key, config.insecure)
    if service.redis:
        redis.check_address(service.redis, config, config.insecure)


# Defaults of `crdtsync start` that differ from those of an embedded node.
START_DEFAULTS = {"listen": LISTEN}
EDGE_DEFAULTS = {"listen": "", "serve": ""}  # an edge node opens no port; local commands use its admin socket
