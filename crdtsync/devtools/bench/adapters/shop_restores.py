"""A two-way hub between a shop's databases, whose directory goes back to an earlier copy."""

from __future__ import annotations

import shutil
import time

from crdtsync.devtools.bench.adapters.hubs import STATUS_SECONDS
from crdtsync.devtools.bench.adapters.shop import PostgresShop
from crdtsync.devtools.bench.adapters.shop_copies import HubShopTwoWay
from crdtsync.devtools.bench.results import Check

NOTICE_SECONDS = 10.0  # within which a hub reports that it was restored
AFTER_BACKUP = "written-after-the-backup"  # a key in the hub's store, which a restore must lose
RENAMED = (2, 3)  # the ids of the products that `recover` changes, in the source and in the target


class RestoredHub(HubShopTwoWay):
    """After `copy`, call `back_up`, `trade`, `restore` and `recover`."""

    title = "crdtsync hub, two-way, restored from a backup"
    semantics = "as two-way; the hub has forgotten changes that it has delivered, and the servers' logs have moved on"
    source: PostgresShop
    target: PostgresShop

    def back_up(self) -> None:
        """Stop the hub, copy its directory, and start it again."""
        self._stop()
        shutil.copytree(self.hub.directory, self.directory / "backup")
        self._start()
        self.hub.client.lwwregister(AFTER_BACKUP).set(True)

    def trade(self, checkouts: int) -> None:
        """Run so many checkouts in each database. They take turns, so that no edits of a product are concurrent."""
        first = sum(self.sizes)  # above the number of every order and customer
        for writer, reader in ((self.source, self.target), (self.target, self.source)):
            writer.check_out(range(first, first + checkouts), self.sizes.products)
            first += checkouts
            self._await_same(writer, reader, f"SELECT status FROM orders WHERE number = 'N-{first - 1}'")
            self.hub.wait_until_idle()

    def restore(self) -> None:
        """Stop the hub once both servers have its confirmations, and replace its directory with the backup."""
        self._stop()
        shutil.rmtree(self.hub.directory)
        (self.directory / "backup").rename(self.hub.directory)

    def recover(self) -> None:
        """Start the hub, and return when no flow is recovering and a new change has arrived in each direction."""
        self._start()
        # The status is that of the backup until the hub has read the servers.  A row that changes before its table is
        # compared would be held, so the new changes come last.
        deadline = time.monotonic() + NOTICE_SECONDS
        self._poll(lambda: bool(self._recovering()) or time.monotonic() > deadline, STATUS_SECONDS)
        self._poll(lambda: not self._recovering(), STATUS_SECONDS)
        directions = list(zip(RENAMED, (self.source, self.target), (self.target, self.source), strict=True))
        for id, writer, _ in directions:
            writer.query(f"UPDATE products SET name = 'Renamed after the restore' WHERE id = {id}")
        for id, writer, reader in directions:
            self._await_same(writer, reader, f"SELECT name FROM products WHERE id = {id}")

    def _await_same(self, writer: PostgresShop, reader: PostgresShop, statement: str) -> None:
        expected = writer.query(statement)
        self._poll(lambda: reader.query(statement) == expected)

    def _recovering(self) -> list[str]:
        """Return the flows whose status reports a recovery or a gap."""
        return [
            flow["name"]
            for flow in self.hub.status()["flows"]
            if flow["phase"] == "recovering" or (flow["verification"] or {}).get("state") == "gap"
        ]

    def _stop(self) -> None:
        self.settle()
        self.hub.stop()
        self._running.close()

    def checks(self) -> list[Check]:
        questions, recovering = self.hub.status()["open_conflicts"], self._recovering()
        return [
            *super().checks(),
            Check("the hub has gone back to its backup", self.hub.client.get(AFTER_BACKUP) is None),
            Check("no flow is recovering", not recovering, ", ".join(recovering)),
            Check("the hub asks no question", not questions, f"{questions} conflicts are open"),
        ]
