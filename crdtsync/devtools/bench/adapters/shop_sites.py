"""A shop's office and its invited branches. Each has a database and a node, and each branch a line to the office."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from crdtsync.devtools.bench.adapters.hubs import HubProcess, output_of, written_by_init
from crdtsync.devtools.bench.adapters.shop import PostgresShop
from crdtsync.devtools.bench.adapters.shop_copies import STRUCTURE_PAUSE, HubShopTwoWay, ShopCopy
from crdtsync.devtools.bench.results import Check
from crdtsync.devtools.bench.timing import same
from crdtsync.devtools.demo.line import Line
from crdtsync.devtools.ports import LOOPBACK, free_port


class ShopSites(ShopCopy[PostgresShop, PostgresShop]):
    """`source` is the office's database, and `target` the newest branch's. `shops` and `hubs` begin with the office."""

    title = "crdtsync hub, with a node at each site"
    semantics = "two-way after `hub invite`, with TLS and local ids; each node reaches only its own database"
    durability = HubShopTwoWay.durability
    kinds = PostgresShop, PostgresShop

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.shops = [self.source]
        self.hubs: list[HubProcess] = []
        self.lines: list[Line] = []
        self._port, self._certs = free_port(), directory / "certs"
        self._sockets = self._resources.enter_context(TemporaryDirectory())  # a socket's path must be short
        self._starts: list[tuple[str, str, list[str]]] = []  # each node's name, hub file and options

    @classmethod
    def missing(cls) -> str:
        return HubShopTwoWay.missing()

    @classmethod
    def version(cls) -> str:
        return HubShopTwoWay.version()

    @property
    def reader_pids(self) -> list[int]:
        return [hub.process.pid for hub in self.hubs]

    def copy(self) -> None:
        """Start the office, and invite the first branch."""
        certs = self._certs
        output_of("tls", "ca", str(certs))
        output_of("tls", "node", "office", "--ca", str(certs), "--host", LOOPBACK)
        tls = [f"--tls-ca={certs}/ca.crt", f"--tls-cert={certs}/office.crt", f"--tls-key={certs}/office.key"]
        self._start("office", self._office_file(), ["--name=office", f"--listen={LOOPBACK}:{self._port}", *tls])
        self.hubs[0].wait_until_idle()
        self._invite()

    def _office_file(self) -> str:
        file = self.directory / "written.toml"
        output_of("hub", "init", str(file), "--from", self.source.url, "--two-way")
        return file.read_text()

    def add_branch(self) -> None:
        """Invite another branch, and wait for its first copy."""
        self.target = self._resources.enter_context(closing(PostgresShop(self.directory / f"shop{len(self.shops)}")))
        self._invite()

    def _invite(self) -> None:
        name, line = f"branch{len(self.shops)}", self._resources.enter_context(Line(self._port))
        token = output_of("hub", "invite", name, "--node", self._admin("office"), "--address", line.address)
        self.shops.append(self.target)
        self.lines.append(line)
        self._start(name, "", ["--invite", token.strip(), "--database", self.target.url])
        self._poll(self.has_structure, STRUCTURE_PAUSE)
        self.await_rows()

    def _start(self, name: str, hub_file: str, options: list[str]) -> None:
        (directory := self.directory / name).mkdir(exist_ok=True)
        self._starts.append((name, hub_file, options))
        options = [*options, "--admin", self._admin(name)]
        self.hubs.append(self._resources.enter_context(closing(HubProcess(directory, hub_file, site=options))))
        self.reader_pid = self.hubs[0].process.pid

    def _admin(self, name: str) -> str:
        return f"unix:{self._sockets}/{name}"

    def restart(self) -> None:
        self.settle()
        for hub in self.hubs:
            hub.close()
        starts, self._starts, self.hubs = self._starts, [], []
        for start in starts:
            self._start(*start)

    def wait_for(self, done: Callable[[], object]) -> None:
        self.hubs[-1].wait_for(done)

    def await_agreement(self) -> None:
        """Wait until all sites have the same checkouts. A status does not show those that are on a line."""
        totals = """SELECT (SELECT count(*) FROM orders WHERE status = 'paid'), (SELECT count(*) FROM order_lines),
            (SELECT count(*) FROM customers), (SELECT sum(price * stock) FROM products)"""
        self._poll(lambda: len({shop.query(totals)[0] for shop in self.shops}) == 1, STRUCTURE_PAUSE)

    def settle(self) -> None:
        """Wait until the hubs have read all that the servers have logged, and have delivered what follows from it."""
        self.hubs[0].wait_until_idle()
        for shop in self.shops:
            shop.await_readers(self.wait_for)
        self.hubs[0].wait_until_idle()

    def checks(self) -> list[Check]:
        """Ids are left out, since each site may number its new rows itself."""
        office, *branches = (shop.contents() for shop in self.shops)
        equal = same("all branches have the office's rows", branches, [office] * len(branches))
        return [equal, self.hubs[0].check_dead_letters()]


class ShopSitesWithRanges(ShopSites):
    title = "a node at each site, with ranges of ids"
    semantics = "the file that one hub would have for both databases, whose second one is invited instead"

    def _office_file(self) -> str:
        whole = written_by_init(self.directory, self.source.url, self.target.url, "--two-way")
        _, second = tomllib.loads(whole)["systems"]
        sections = re.split(r"(?m)^(?=\[)", whole)
        is_of_second = re.compile(rf'(?m)^(\[systems\.{second}\b|system = "{second}")').search
        return "".join(section for section in sections if not is_of_second(section))
