"""The settings of a Kafka client, and its connection errors."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Literal, TypeVar
from urllib.parse import urlsplit

from confluent_kafka import KafkaError, KafkaException

from crdtsync.config import is_loopback
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.kit.hub_objects import HubObject
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Table

T = TypeVar("T")

DEFAULT_GROUP = "crdtsync"
MECHANISM, MECHANISM_ALIAS = "sasl.mechanism", "sasl.mechanisms"  # librdkafka takes both
# No automatic commits of offsets, and no automatic creation of topics.
MANUAL_CONSUMER = {
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "enable.partition.eof": False,
    "allow.auto.create.topics": False,
}


class ClientSettings(Table, kw_only=True):
    bootstrap_servers: Annotated[str, about("The brokers as `host:port`, separated by commas.")] = ""
    tls: Annotated[
        bool, about("Connects with TLS. Brokers that are not on a loopback address need it, unless you set `insecure`.")
    ] = False
    ca_file: Annotated[
        str,
        about(
            "A file with the certificate authorities that verify the brokers' certificates.",
            default="the operating system's authorities",
        ),
    ] = ""
    cert_file: Annotated[
        str, about("The file with a client certificate, which the hub presents to the brokers and the schema registry.")
    ] = ""
    key_file: Annotated[str, about("The private key of `cert_file`.")] = ""
    sasl_mechanism: Annotated[
        Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"],
        about('The SASL mechanism: `"PLAIN"`, `"SCRAM-SHA-256"` or `"SCRAM-SHA-512"`.'),
    ] = "PLAIN"
    username: Annotated[str, about("The SASL user name. Setting it and `password` turns SASL on.")] = ""
    password: Annotated[str, about("The SASL password.")] = ""
    insecure: Annotated[bool, about("Allows unencrypted connections to addresses other than loopback.")] = False
    group: Annotated[
        str, about("The consumer's `group.id`. Unless you set `join_group`, it matters only for Kafka's ACLs.")
    ] = DEFAULT_GROUP
    join_group: Annotated[
        bool | Literal["independent_messages"],
        about(
            "Joins the [consumer group](#consumer-groups). With `true`, the worker processes of this hub share the "
            'topics\' partitions. With `"independent_messages"`, separate hubs can share them.'
        ),
    ] = False
    start: Annotated[
        Literal["earliest", "latest"],
        about(
            'Where the hub starts when it reads a topic for the first time. `"earliest"` reads the messages that '
            'are already there, and `"latest"` skips them.'
        ),
    ] = "earliest"
    refresh: Annotated[Seconds, about("How often to look for new partitions, which are read from their beginning.")] = (
        Seconds(30)
    )
    timeout: Annotated[
        Seconds, about("How long the hub waits for the brokers to send metadata, or to acknowledge a batch.")
    ] = Seconds(30)
    properties: Annotated[
        dict[str, str | int | bool], about('More librdkafka properties, such as `{ "compression.type" = "zstd" }`.')
    ] = {}
    registry_url: Annotated[str, about("The URL of a schema registry that has Confluent's API. Avro needs it.")] = ""
    registry_username: Annotated[
        str,
        about("The user name for basic authentication at the registry, or an API key. Set `registry_password` too."),
    ] = ""
    registry_password: Annotated[str, about("The registry's password, or the API key's secret.")] = ""
    registry_token: Annotated[
        str, about("A bearer token for the registry, instead of `registry_username` and `registry_password`.")
    ] = ""
    registry_ca_file: Annotated[
        str,
        about(
            "A file with the certificate authorities that verify the registry's certificate.",
            default="the operating system's authorities",
        ),
    ] = ""

    def __post_init__(self) -> None:
        servers = [server.strip() for server in self.bootstrap_servers.split(",") if server.strip()]
        if any("://" in server for server in servers):
            raise ValueError("Write `bootstrap_servers` as host:port, without a scheme. For TLS set tls = true")
        hosts = [(server.rpartition(":")[0] or server).strip("[]") for server in servers]
        encrypted = self.security_protocol.endswith("ssl")
        if not (encrypted or self.insecure or all(map(is_loopback, hosts))):
            raise ValueError("`bootstrap_servers` is beyond this machine. Set tls = true, or insecure = true")
        if not encrypted and (self.ca_file or (self.cert_file and not self.registry_url.startswith("https:"))):
            raise ValueError("Certificates are used only with TLS. Set tls = true")
        if bool(self.cert_file) != bool(self.key_file):
            raise ValueError("Set both cert_file and key_file")
        if bool(self.username) != bool(self.password):
            raise ValueError("Set both username and password")
        if self.join_group and self.group in ("", DEFAULT_GROUP):
            raise ValueError(
                "Give `group` a name of its own, so that no other hub takes some of the messages by chance"
            )
        self._check_registry()

    def _check_registry(self) -> None:
        if not self.registry_url:
            if self.registry_username or self.registry_password or self.registry_token or self.registry_ca_file:
                raise ValueError("Add `registry_url`, the address of the schema registry")
            return
        check_url("registry_url", self.registry_url, insecure=self.insecure)
        if "@" in urlsplit(self.registry_url).netloc:
            raise ValueError("Move the credentials from `registry_url` to `registry_username` and `registry_password`")
        if bool(self.registry_username) != bool(self.registry_password):
            raise ValueError("Set both registry_username and registry_password")
        if not (self.registry_token.isascii() and self.registry_token.isprintable()):
            raise ValueError("`registry_token` has a line break or another character that a header cannot have")
        if self.registry_username and self.registry_token:
            raise ValueError("Set either registry_username or registry_token")

    @property
    def security_protocol(self) -> str:
        """SASL is on if anything asks for it, and TLS likewise.  `properties` can never turn either off."""
        asked = str(self.properties.get("security.protocol", "")).lower()
        has_mechanism = MECHANISM in self.properties or MECHANISM_ALIAS in self.properties
        sasl = bool(self.username) or has_mechanism or asked.startswith("sasl_")
        return ("sasl_" if sasl else "") + ("ssl" if self.tls or asked.endswith("ssl") else "plaintext")


class Connection:
    """Makes a client, and collects the errors that librdkafka reports through a callback."""

    def __init__(self, settings: ClientSettings, folder: Path) -> None:
        self.settings, self.folder = settings, folder
        self.last_error, self.down = "", False

    def open(self, client: Callable[[dict[str, Any]], T], defaults: dict[str, Any], fixed: dict[str, Any]) -> T:
        """The user's `properties` override `defaults`, but not `fixed`.  They cannot weaken the security."""
        settings = self.settings
        config = {"client.id": "crdtsync", "log_level": 0, **defaults, **settings.properties, **fixed}
        files = {"ca": settings.ca_file, "certificate": settings.cert_file, "key": settings.key_file}
        config |= {f"ssl.{name}.location": str(self.folder / path) for name, path in files.items() if path}
        if MECHANISM_ALIAS in config:
            config[MECHANISM] = config.pop(MECHANISM_ALIAS)
        if settings.username:
            config.setdefault(MECHANISM, settings.sasl_mechanism)
            if settings.sasl_mechanism != "PLAIN":  # not the default, so it was chosen
                config[MECHANISM] = settings.sasl_mechanism
            config["sasl.username"], config["sasl.password"] = settings.username, settings.password
        config["security.protocol"] = settings.security_protocol
        try:
            return client({**config, "bootstrap.servers": settings.bootstrap_servers, "error_cb": self._note})
        except KafkaException as error:
            raise Unavailable(f"The Kafka settings are not valid: {error.args[0].str()}") from None

    def _note(self, error: KafkaError) -> None:
        if error.code() == KafkaError._ALL_BROKERS_DOWN:
            self.down = True
        else:
            self.last_error, self.down = error.str(), self.down or error.fatal()

    def failure(self, reason: str = "no broker can be reached") -> Unavailable:
        detail = f" The last connection error was: {self.last_error}" if self.last_error else ""
        return Unavailable(f"Kafka at {self.settings.bootstrap_servers}: {reason}.{detail}")


def group_objects(settings: ClientSettings) -> list[HubObject]:
    """The hub commits offsets only as a member of a group."""
    stays = "The brokers forget it some time after its last member has left."
    return (
        [HubObject("consumer group", settings.group, serves_reading=True, stays=stays)] if settings.join_group else []
    )
