"""What the SQL connectors share in reading whole rows with their cascades, and in putting them back."""

from __future__ import annotations

from crdtsync.hub.connector import Connector


class SqlRows:
    """Of one database."""


class SqlConnector(Connector):
    """A database, whose `whole_rows` serves `look_up`, `cascaded_rows`, `put_back` and `count`."""

    def whole_rows(self) -> SqlRows:
        raise NotImplementedError
