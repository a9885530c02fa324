"""Notes the series of a MySQL server, and warns while its ids can be those of another database."""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.hub.connectors.series import Series, ServerSeries
from crdtsync.hub.rules.ids.interleaving import stored, strays
from crdtsync.hub.rules.ids.interleaving.allotment import allot, fits, free_series
from crdtsync.hub.rules.ids.interleaving.assessment import RECONNECT
from crdtsync.hub.rules.ids.interleaving.stored import Share
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.state import State


class ServerWatch:
    def __init__(
        self, config: HubConfig, store: State, system: str, server: ServerSeries, connections: Callable[[], int]
    ) -> None:
        """The server is asked again whenever the number of the hub's `connections` to it has grown."""
        self._config, self._store, self._system, self._server = config, store, system, server
        self._connections = connections
        self._cause: object = None  # of the last look
        self._present, self._warning = Series(1, 1), ""

    def keep(self, *, is_thorough: bool) -> list[str]:
        """Returns the warnings.  Raises Unavailable."""
        stray = strays.latest(self._store, self._system)
        if (cause := (self._connections(), stray)) != self._cause or is_thorough:
            self._look()
            self._cause = cause
        if self._warning:
            return [self._warning]
        return [stray.warning(self._system, self._present)] if stray and not self._present.has(stray.id) else []

    def _look(self) -> None:
        self._present = present = self._server.series()
        with stored.choosing:
            others = stored.of_others(self._config, self._store, self._system)
            # The sequences of PostgreSQL give way to a server.
            servers = {name: each.series for name, each in others.items() if each.is_of_server and each.is_set}
            is_set = fits(present, servers.values())
            wanted = present if is_set else self._wanted(others, servers)
            stored.save(self._store, self._system, Share(wanted, is_of_server=True, is_set=is_set))
        if is_set:
            self._warning = ""
            return
        rival = next((name for name, series in servers.items() if series.meets(present)), "another database")
        self._warning = (
            f"The server of {self._system} numbers new rows {present}, so it can give a row the id that {rival} gives "
            f"to a different one. {self._server.how_to_set(wanted)} {RECONNECT}"
        )

    def _wanted(self, others: dict[str, Share], servers: dict[str, Series]) -> Series:
        """Return the series that the server has had, or else a free one."""
        own, taken = stored.load(self._store, self._system), [each.series for each in others.values()]
        if own is not None and fits(own.series, taken):
            return own.series
        free = free_series(taken) or free_series(servers.values())
        return free[0] if free else allot(servers | {self._system: self._present}, [])[self._system]
