"""Reaches a system for its removal.  The hub's state has no secrets, so one that has left the file needs a URL."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass

from crdtsync.errors import ConfigError
from crdtsync.hub.config import parse
from crdtsync.hub.config.checks import connector_with_state, new_connector
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.removal.scope import Request
from crdtsync.hub.operations.setup.addresses import Address, target_address
from crdtsync.hub.operations.setup.text import systems_text
from crdtsync.hub.safety.identity import checks, judgement, known
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.inventory.leftovers import SERVERS
from crdtsync.hub.store.state import State

SHOPS = ("shopify", "woocommerce")


@dataclass(frozen=True)
class Connection:
    connector: Connector
    identity: Identity | None


class Access:
    def __init__(self, config: HubConfig, store: State | None, request: Request) -> None:
        """Raises Rejected for a URL that is none."""
        self._config, self._store, self._insecure = config, store, request.insecure
        self._addresses = [target_address(url, config.folder, "--url") for url in request.urls]
        self._secrets = [secret for each in self._addresses for secret in each.secrets.values()]

    @contextmanager
    def connected(self, system: str, type: str) -> Iterator[Connection | None]:
        """None if the hub can remove nothing there.  Raises Unavailable, also if another system answers."""
        failure = ""
        try:
            for config in self._candidates(system, type):
                store = self._store
                made = new_connector(config, system) if store is None else connector_with_state(config, system, store)
                with closing(made) as connector:
                    if not connector.can("hub_objects"):
                        break
                    try:
                        connection = Connection(connector, self._identity(connector))
                    except Unavailable as error:
                        failure = config.redact(str(error))
                        continue
                    yield connection
                    return
            if failure:
                raise Unavailable(failure)
            yield None
        except Unavailable as error:
            raise Unavailable(self._redacted(str(error))) from None

    def _redacted(self, text: str) -> str:
        for secret in self._secrets:
            text = text.replace(secret, "***")
        return self._config.redact(text)

    def _candidates(self, system: str, type: str) -> list[HubConfig]:
        """Files with settings that may lead to the system."""
        if system in self._config.systems:
            return [self._config]
        before = known.load(self._store, system) if self._store else None
        addresses = [each for each in self._addresses if type.replace("mariadb", "mysql") in ("", each.type)]
        if type in ("sqlite", "") and before is not None and not before.ids:
            addresses.append(Address("sqlite", before.address.replace("${", "$${"), "", self._config.folder))
        if not addresses and type in (*SERVERS, "sqlite"):
            place = f", which was at {before.address}" if before else ""
            raise Unavailable(f"It has left the file. Pass --url with the URL of its database{place}.")
        if type in SHOPS:
            raise Unavailable(f"It has left the file. Put [systems.{system}] back, without its flows.")
        return [self._file_for(system, address) for address in addresses]

    def _file_for(self, system: str, address: Address) -> HubConfig:
        address.name = system
        text = systems_text([address], insecure=self._insecure, replica_identity=False)
        environment = {**(self._config.written.environment if self._config.written else {}), **address.environment}
        try:
            return parse(text, self._config.path, environment)
        except ConfigError as error:
            reason = error.message.partition(": ")[2].replace("set insecure = true", "pass --insecure")
            raise Rejected(f"--url cannot be used. {reason}") from None

    def _identity(self, connector: Connector) -> Identity | None:
        """An empty database does not pass for the known one here, or the real one would be forgotten."""
        found, name = checks.identify(connector), connector.system.name
        if found is None or self._store is None:
            return found
        if (before := known.load(self._store, name)) is None:
            verdict = judgement.judge_by_position(found)
        else:
            use = judgement.Use(is_read=True, keeps_only_copies=False)
            verdict = judgement.judge(before, found, use, known.load_others(self._store, name))
        if verdict.kind == "doubt":
            raise Unavailable(checks.explain(name, verdict.reason))
        return found
