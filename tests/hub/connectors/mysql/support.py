"""Drives the connector without a hub."""

import re
import time
from contextlib import ExitStack, closing

from crdtsync.hub import Write, parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connectors.mysql import horizon
from crdtsync.hub.kit.connector_faults import check_page
from tests.hub.contract import SECONDS
from tests.hub.servers.mysql import execute

ITEMS = "CREATE TABLE items (id int PRIMARY KEY, name varchar(20), quantity int)"


def flow(resource, direction="in", key="id", more=""):
    entity = resource.replace(".", "_")
    return f"""
        [entities.{entity}]
        [[flows]]
        system = "erp"
        entity = "{entity}"
        direction = "{direction}"
        resource = "{resource}"
        key = {key!r}
        {more}
    """


def hub_file(url, flows, settings=""):
    return f'[systems.erp]\ntype = "mysql"\nurl = "{url}"\n{settings}\n{flows}'


def put(key, key_column="id", **data):
    return Write(str(key), {key_column: str(key)}, data, data)


def deletion(key, key_column="id"):
    return Write(str(key), {key_column: str(key)}, {}, {}, deleted=True)


class Site:
    """A database, and connectors to it that are closed with it."""

    def __init__(self, url, folder, hub_url=None, key_rules=()):
        """The connectors use `hub_url`.  The test's own tables are exempt from the server's `key_rules`."""
        self.hub_url, self._key_rules = hub_url or url, key_rules
        self.url, self.folder, self.is_mariadb = url, folder, url.startswith("mariadb")
        self._cleanup = ExitStack()

    def close(self):
        self._cleanup.close()

    def run(self, statement, parameters=None):
        if not (self._key_rules and re.search("(CREATE|ALTER) TABLE", statement)):
            return execute(self.url, statement, parameters)
        self._set_key_rules("OFF")
        try:
            return execute(self.url, statement, parameters)
        finally:
            self._set_key_rules("ON")

    @property
    def version(self):
        return tuple(map(int, self.run("SELECT VERSION()")[0][0].split(".")[:2]))

    @property
    def logs_cascades(self):
        return not self.is_mariadb and self.version >= (9, 6)

    @property
    def logs_former_generated_values(self):
        return not self.is_mariadb or self.version < (11, 8)

    def _set_key_rules(self, value):
        """MariaDB's cannot be set for one session."""
        execute(self.url, "SET " + ", ".join(f"GLOBAL {name} = {value}" for name in self._key_rules))

    def connector(self, flows, url=None, settings=""):
        config = parse(hub_file(url or self.hub_url, flows, settings), self.folder / "hub.toml")
        return self._cleanup.enter_context(closing(new_connector(config, "erp")))

    def follow(self, flows, position=None, **options):
        return self._cleanup.enter_context(closing(Stream(self.connector(flows, **options), position)))


class Stream:
    """`gaps`, `pages` and `position` are those of all that it has read."""

    def __init__(self, connector, position):
        self.connector, self._pages = connector, connector.stream(position)
        self.position, self.pages, self.gaps = position, [], []
        self._next()

    def close(self):
        self._pages.close()

    def _next(self):
        page = next(self._pages)
        check_page(page, "stream")
        self.pages.append(page)
        self.gaps += page.gaps
        self.position = page.position or self.position
        return page

    def read(self):
        """The events up to the present end of the log."""
        end, events, deadline = horizon.logged(self.connector._db), [], time.monotonic() + SECONDS
        while not type(end)(self.position["gtids"]).includes(end):
            assert time.monotonic() < deadline, "The stream did not reach the end of the log."
            events += self._next().events
        return events

    def changes(self):
        return [(event.type, event.data) for event in self.read()]

    def take_gaps(self):
        gaps, self.gaps = self.gaps, []
        return [(gap.kind, gap.resource) for gap in gaps]


def scan(connector, number=0):
    return [event for page in connector.scan(connector.flows[number], None) for event in page.events]
