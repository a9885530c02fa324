"""pgbench's tables and transactions, copied by a hub from one PostgreSQL server to another."""

from __future__ import annotations

from typing import Any

from crdtsync.devtools.bench.adapters.postgres_server import Postgres
from crdtsync.devtools.bench.adapters.table_copies import HubOneWay

CHANGES = 3  # of a transaction.  Its row in pgbench_history has no key, so it is not copied
TELLERS = 10
KEYS = {"branches": "bid", "tellers": "tid", "accounts": "aid"}
TABLES = """
    CREATE TABLE branches (bid int PRIMARY KEY, bbalance int, filler char(88));
    CREATE TABLE tellers (tid int PRIMARY KEY, bid int REFERENCES branches, tbalance int, filler char(84));
    CREATE TABLE accounts (aid int PRIMARY KEY, bid int REFERENCES branches, abalance int, filler char(84))
"""


class HubBank(HubOneWay):
    """The tables of `pgbench -i --foreign-keys`, with one branch. Call `fill` before `start`."""

    title = "crdtsync hub, pgbench's transactions, one way"
    semantics = "as one way, and each transaction of the source is applied atomically"
    _accounts = 0

    def fill(self, accounts: int) -> None:
        self._accounts = accounts
        self.target.server.query(TABLES)
        self.source.server.query(f"""{TABLES};
            INSERT INTO branches VALUES (1, 0);
            INSERT INTO tellers SELECT tid, 1, 0 FROM generate_series(1, {TELLERS}) tid;
            INSERT INTO accounts SELECT aid, 1, 0, '' FROM generate_series(1, {accounts}) aid""")

    def hub_file(self) -> str:
        text = "".join(f"entities.{table} = {{}}\n" for table in KEYS)
        for name, direction in zip(("source", "target"), self.directions, strict=True):
            text += f"[systems.{name}]\n{self.settings(name)}\n"
            for table, key in KEYS.items():
                text += f"""
                    [[flows]]
                    system = "{name}"
                    entity = "{table}"
                    direction = "{direction}"
                    resource = "{table}"
                    key = "{key}"
                """
        return text

    def transact(self, count: int) -> int:
        """Run pgbench's three updates so often, and return the branch's balance. Each amount is positive."""
        amount = "1 + low % 5000"
        statements = f"""
            UPDATE accounts SET abalance = abalance + {amount} WHERE aid = 1 + low::bigint * 7919 % {self._accounts};
            UPDATE tellers SET tbalance = tbalance + {amount} WHERE tid = 1 + low * 7 % {TELLERS};
            UPDATE branches SET bbalance = bbalance + {amount} WHERE bid = 1"""
        self.source.server.in_transactions(statements, range(count), 1)
        return self.balances(self.source.server)[0]

    @staticmethod
    def balances(server: Postgres) -> tuple[int, int]:
        """Return the balance of the branch and that of its tellers, from one read."""
        ((branch, tellers),) = server.query("SELECT bbalance, (SELECT sum(tbalance) FROM tellers) FROM branches")
        return branch, tellers

    def is_equal(self) -> bool:
        def digests(server: Postgres) -> list[Any]:
            return [server.query(f"SELECT count(*), sum(hashtextextended(t::text, 0)) FROM {name} t") for name in KEYS]

        return digests(self.source.server) == digests(self.target.server)
