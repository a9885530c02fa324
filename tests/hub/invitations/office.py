"""An office that runs in the test's process, with the ports and the certificates of a real one."""

from contextlib import ExitStack

import crdtsync
import crdtsync.hub
from crdtsync.cli.commands.start import load_settings
from crdtsync.daemon.sites.reception import receive_sites
from crdtsync.hub.store import sites
from crdtsync.node.node import Node
from tests.cli.running import call
from tests.hub.whole_databases.databases import SQLite

STOCK = (
    "CREATE TABLE stock (id INTEGER PRIMARY KEY, name TEXT, quantity INTEGER)",
    "INSERT INTO stock (name, quantity) VALUES ('Tea', 100)",
)


def succeed(*arguments):
    done = call(*map(str, arguments))
    assert done.code == 0, done.err
    return done


class Office(ExitStack):
    def __init__(self, folder, database=None, init=("--two-way", "--counters", "stock.quantity")):
        super().__init__()
        folder.mkdir(exist_ok=True)
        self.folder, self.file, self.certs = folder, folder / "hub.toml", folder / "certs"
        self.directory, self.database = folder / "office", database or SQLite(folder / "erp.db")
        if database is None:
            self.database.run(*STOCK)
        succeed("hub", "init", self.file, "--from", self.database.url, *init)
        self.address = "127.0.0.1:0"  # a restart keeps the port
        succeed("tls", "ca", self.certs)
        succeed("tls", "node", "office", "--ca", self.certs, "--host", "127.0.0.1")

    def start(self, *, has_tls=True, **settings):
        files = {"tls_ca": "ca.crt", "tls_cert": "office.crt", "tls_key": "office.key"} if has_tls else {}
        settings |= {key: str(self.certs / name) for key, name in files.items()}
        self.node = self.enter_context(crdtsync.open(self.directory, name="office", listen=self.address, **settings))
        self.address = self.node.address
        admin = f"unix:{self.directory}/admin.sock"
        self.server = self.enter_context(crdtsync.serve(self.node, serve="127.0.0.1:0", admin=admin))
        self.hub = self.enter_context(crdtsync.hub.run(self.node, self.file))
        self.store = self.hub.pipeline.state
        if has_tls:
            self.enter_context(receive_sites(self.hub))
        return self

    def stop(self):
        """Leave the sites running."""
        self.hub.stop()
        self.server.__exit__(None, None, None)
        self.node.close()

    def command(self, *arguments):
        return call("hub", *map(str, arguments), "--node", str(self.directory))

    def invite(self, name="leeds", *options):
        done = self.command("invite", name, "--address", self.node.address, *options)
        assert done.code == 0, done.err
        return done.out.strip()

    def site(self, name="leeds"):
        return sites.load(self.store, name)

    def join(self, token, name="leeds", url="", hub_file=None, **options):
        """Do what `crdtsync start` does before it opens the node.  With `url=None`, it has no --database."""
        url = f"sqlite:///{self.folder / name}.db" if url == "" else url
        flags = {"invite": token, "invite_file": None, "database": url, "database_file": None}
        return load_settings(None, hub_file, flags | options | {"directory": str(self.folder / name)})

    def run_site(self, token, name="leeds", url="", hub_file=None, **options):
        settings, config = self.join(token, name, url, hub_file, **options)
        node = self.enter_context(Node(self.folder / name, settings.config))
        return self.enter_context(crdtsync.hub.run(node, config))
