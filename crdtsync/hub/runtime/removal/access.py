"""Reaches a system for its removal.  The hub's state has no secrets, so one that has left the file needs a URL."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial

import msgspec

from crdtsync.errors import ConfigError
from crdtsync.hub.config import parse
from crdtsync.hub.config.checks import connector_with_state, new_connector
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.rules.identity import checks, judgement, known
from crdtsync.hub.rules.identity.known import Known
from crdtsync.hub.runtime.removal.scope import Request
from crdtsync.hub.schema.setup.addresses import Address, target_address
from crdtsync.hub.schema.setup.text import systems_text
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.inventory.former_places import FormerPlace
from crdtsync.hub.store.inventory.leftovers import SERVERS
from crdtsync.hub.store.state import State

SHOPS = ("shopify", "woocommerce")
STRICT = judgement.Use(is_read=True, keeps_only_copies=False)  # under which no empty database passes for the known one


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
        self._of_urls: list[HubConfig] = []  # they also know the secrets that a URL names as variables

    def connected(self, system: str, type: str) -> AbstractContextManager[Connection | None]:
        """None if the hub can remove nothing there.  Raises Unavailable, also if another system answers."""
        return self._first_to_pass(self._connectors(system, type), self._identity)

    def connected_to_former(self, place: FormerPlace) -> AbstractContextManager[Connection | None]:
        """Like `connected`, for a database that the system has moved away from."""
        return self._first_to_pass(self._former_connectors(place), partial(self._former_identity, place))

    @contextmanager
    def _first_to_pass(
        self, connectors: Iterable[Connector], identify: Callable[[Connector], Identity | None]
    ) -> Iterator[Connection | None]:
        failure = ""
        try:
            for made in connectors:
                with closing(made) as connector:
                    if not connector.can("hub_objects"):
                        break
                    try:
                        connection = Connection(connector, identify(connector))
                    except Unavailable as error:
                        failure = str(error)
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
        for config in self._of_urls:
            text = config.redact(text)
        return self._config.redact(text)

    def _connectors(self, system: str, type: str) -> Iterator[Connector]:
        store = self._store
        for config in self._candidates(system, type):
            yield new_connector(config, system) if store is None else connector_with_state(config, system, store)

    def _former_connectors(self, place: FormerPlace) -> Iterator[Connector]:
        assert self._store is not None
        if not (addresses := self._addresses_for(place.usage.type, msgspec.convert(place.known, Known))):
            raise Unavailable(f"{place.system} has moved away from it. Pass --url with the URL of that database.")
        for address in addresses:
            connector = new_connector(self._file_for(place.system, address), place.system)
            connector.stored_inventory = place.inventory(self._store)
            yield connector

    def _candidates(self, system: str, type: str) -> list[HubConfig]:
        """Files with settings that may lead to the system."""
        if system in self._config.systems:
            return [self._config]
        before = known.load(self._store, system) if self._store else None
        addresses = self._addresses_for(type, before)
        if not addresses and type in (*SERVERS, "sqlite"):
            place = f", which was at {before.address}" if before else ""
            raise Unavailable(f"It has left the file. Pass --url with the URL of its database{place}.")
        if type in SHOPS:
            raise Unavailable(f"It has left the file. Put [systems.{system}] back, without its flows.")
        return [self._file_for(system, address) for address in addresses]

    def _addresses_for(self, type: str, before: Known | None) -> list[Address]:
        addresses = [each for each in self._addresses if type.replace("mariadb", "mysql") in ("", each.type)]
        if type in ("sqlite", "") and before is not None and not before.ids:
            addresses.append(Address("sqlite", before.address.replace("${", "$${"), "", self._config.folder))
        return addresses

    def _file_for(self, system: str, address: Address) -> HubConfig:
        address.name = system
        text = systems_text([address], insecure=self._insecure, replica_identity=False)
        environment = {**(self._config.written.environment if self._config.written else {}), **address.environment}
        try:
            config = parse(text, self._config.path, environment)
        except ConfigError as error:
            reason = error.message.partition(": ")[2].replace("set insecure = true", "pass --insecure")
            raise Rejected(f"--url cannot be used. {reason}") from None
        self._of_urls.append(config)
        return config

    def _identity(self, connector: Connector) -> Identity | None:
        """An empty database does not pass for the known one here, or the real one would be forgotten."""
        found, name = checks.identify(connector), connector.system.name
        if found is None or self._store is None:
            return found
        if (before := known.load(self._store, name)) is None:
            verdict = judgement.judge_by_position(found)
        else:
            verdict = judgement.judge(before, found, STRICT, known.load_others(self._store, name))
        if verdict.kind == "doubt":
            raise Unavailable(checks.explain(name, verdict.reason))
        return found

    def _former_identity(self, place: FormerPlace, connector: Connector) -> Identity | None:
        """The present database may be a clone with the same mark, so it is ruled out first."""
        found = checks.identify(connector)
        assert found is not None  # every database can tell
        if self._is_in_use(place.system, found):
            raise Unavailable(f"{found.address} is the database that {place.system} has now.")
        verdict = judgement.judge(msgspec.convert(place.known, Known), found, STRICT, {})
        if verdict.kind in ("doubt", "successor"):
            raise Unavailable(f"Another database answers. {verdict.reason}".strip())
        return found

    def _is_in_use(self, system: str, found: Identity) -> bool:
        """Whether the hub knows it as the system, or the file leads to it, as before a move back is confirmed."""
        present = known.load(self._store, system) if self._store else None
        if present is not None and judgement.judge(present, found, STRICT, {}).kind != "doubt":
            return True
        if system in self._config.systems:
            with suppress(Unavailable), closing(new_connector(self._config, system)) as connector:
                in_file = checks.identify(connector)
                return in_file is not None and (in_file.ids, in_file.instance) == (found.ids, found.instance)
        return False
