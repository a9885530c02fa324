"""The keys of a SQLite system."""

from __future__ import annotations

from typing import Annotated

from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Table


class Settings(Table, kw_only=True):
    path: Annotated[str, about("The database file, relative to the hub file. Only `table_like` creates it.")]
    timeout: Annotated[Seconds, about("How long to wait for another writer's lock.")] = Seconds(10)
    check_interval: Annotated[Seconds, about("How often to look whether the file has changed.")] = Seconds(0.01)

    def __post_init__(self) -> None:
        if not self.path or self.path == ":memory:":
            raise ValueError("`path` must name a database file")
