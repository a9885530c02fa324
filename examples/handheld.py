"""A handheld counts stock in a basement for a whole shift, while the shop goes on selling.

    python examples/handheld.py

The handheld is an edge node. It keeps reading and writing without a network, restarts once, stays away for longer than
its lease, and then catches up by itself. The shift's eight hours are simulated: the counts carry their times, and the
lease is one second instead of a day.
"""

import tempfile
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import crdtsync
from crdtsync.devtools.demo.proxy import Proxy  # stands in for the Wi-Fi

SHELVES = {f"sku-{number}": 10 * number for number in range(1, 9)}  # what the handheld will find


class Handheld:
    """It reads the catalogue and writes the stock of one store. Counts are sent before anything else is fetched."""

    def __init__(self, directory: Path, server: str, proxy: str) -> None:
        self.node = crdtsync.open(
            directory,
            name="handheld-7",
            role="edge",
            join=[server],
            buckets=["catalog", "store-17"],
            bucket_priorities={"store-17": 10},
            lease=1.0,
            connect_proxy=proxy,
        )

    def count(self, sku: str, level: int, at: datetime) -> None:
        if sku not in self.node.bucket("catalog"):
            raise KeyError(sku)
        self.node.bucket("store-17").ledger(sku).count(level, at=at)

    def screen(self) -> str:
        products = len(list(self.node.bucket("catalog").keys()))
        return f"{'online' if self.node.online else 'offline'}, {self.node.pending()} to send, {products} products"


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        crdtsync.open(Path(directory, "server"), listen="127.0.0.1:0") as server,
        Proxy(connect=True) as wifi,
    ):
        catalog, stock = server.bucket("catalog"), server.bucket("store-17")
        for sku in [*SHELVES, "discontinued"]:
            catalog.map(sku)["title"] = sku.upper()
        handheld = Handheld(Path(directory, "handheld"), server.address, wifi.address)
        print(f"start of the shift: {handheld.screen()}")

        wifi.cut()
        wait_until(lambda: not handheld.node.online)
        began = datetime.now(UTC) - timedelta(hours=8)
        for hour, (sku, level) in enumerate(SHELVES.items()):
            at = began + timedelta(hours=hour)
            stock.ledger(sku).post("sale-before", -1, at=at - timedelta(minutes=5))  # the count already lacks it
            handheld.count(sku, level, at)
            stock.ledger(sku).post("sale-after", -2, at=at + timedelta(minutes=5))
            if hour == 3:
                handheld.node.close()
                handheld = Handheld(Path(directory, "handheld"), server.address, wifi.address)
                print(f"after a new battery: {handheld.screen()}")

        catalog.delete("discontinued")
        wait_until(lambda: forgotten(server))
        print(f"end of the shift: {handheld.screen()}")

        wifi.heal()
        handheld.node.sync_now(timeout=60)
        print(f"back upstairs: {handheld.screen()}")
        print(f"stock on the server: {[stock.ledger(sku).value for sku in SHELVES]}")
        handheld.node.close()


def forgotten(server: crdtsync.Node) -> bool:
    """Whether the lease has ended, and the server has garbage-collected the deletion that the handheld missed."""
    status = server.status()
    return not status["edges"]["leased"] and status["buckets"]["catalog"]["floor_events"] > 0


def wait_until(condition: Callable[[], bool], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.05)


if __name__ == "__main__":
    main()
