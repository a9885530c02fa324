"""A shop's stand-in, a database, and the hub file that `hub init` writes for them."""

import json
import time
from dataclasses import dataclass
from pathlib import Path

import crdtsync.hub
from crdtsync.hub.store import state
from tests.cli.running import call
from tests.system.integration.waiting import eventually

GUIDE = (Path(__file__).parents[3] / "docs/guide/hub-orders.md").read_text()
VARIABLES = (
    *("WOO_KEY", "WOO_KEY_SECRET", "WOO_WEBHOOK_SECRET"),
    *("SHOPIFY_CLIENT_ID", "SHOPIFY_CLIENT_SECRET", "SHOPIFY_ACCESS_TOKEN", "SHOPIFY_WEBHOOK_SECRET"),
)


@dataclass
class Site:
    file: Path
    name: str  # of the shop's system
    shop: object
    db: object
    url: str  # of the database

    @property
    def credentials(self):
        if self.name == "woo":
            return {"WOO_KEY": self.shop.settings["key"], "WOO_KEY_SECRET": self.shop.settings["key_secret"]}
        return {"SHOPIFY_CLIENT_ID": self.shop.client_id, "SHOPIFY_CLIENT_SECRET": self.shop.client_secret}

    @property
    def address(self):
        return ("" if self.name == "woo" else "shopify+") + self.shop.url

    def call_init(self, *options, address=None):
        return call("hub", "init", str(self.file), "--from", address or self.address, "--to", self.url, *options)

    def init(self, *options):
        done = self.call_init(*options)
        assert done.code == 0 and ": error: " not in done.err, done.err
        return done

    def edit(self, old, new):
        text = self.file.read_text()
        assert old in text
        self.file.write_text(text.replace(old, new))

    def add(self, text):
        self.file.write_text(f"{self.file.read_text()}\n{text}")

    def poll_often(self):
        self.file.write_text(self.file.read_text().replace('poll_interval = "15s"', 'poll_interval = "1s"'))

    def await_product(self, sku):
        """For a hub in another process, which may not have created the tables yet."""
        is_sqlite = self.url.startswith("sqlite:")
        tables = "name FROM sqlite_master" if is_sqlite else "table_name FROM information_schema.tables"
        eventually(lambda: ("products",) in self(f"SELECT {tables}"), True)
        eventually(lambda: (sku,) in self("SELECT sku FROM products"), True)

    def await_next_second(self):
        """A shop dates a sale in whole seconds, so one in the second of a count may be part of that count."""
        counted = int(time.time())
        eventually(lambda: int(time.time()) > counted, True)

    def config(self):
        return crdtsync.hub.load(self.file)

    def start(self, hub):
        """Returns the running hub once its backfills are done."""
        running = hub(self.config())
        rows, flows = running.pipeline.state.rows, [each for each in running.config.flows if each.inbound]
        names = [flow.name for flow in flows if flow.backfill]
        eventually(lambda: [name for name in names if not rows.get(state.BACKFILLS + name, {}).get("finished")], [])
        return running

    def plan(self, *options):
        done = call("hub", "plan", str(self.file), *(options or ["--first-start"]), "-o", "json")
        assert done.code == 0, done.out + done.err
        return json.loads(done.out)

    def __call__(self, statement):
        return [tuple(row) for row in self.db(statement) or ()]
