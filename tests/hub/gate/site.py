"""Two databases with a table `item`, and a hub between them whose file a test changes."""

from contextlib import suppress

from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.verify import verify
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import MariaDB, SQLite, has

COLUMNS = "(id int PRIMARY KEY, name varchar(40), kind int)"
REVIEWS = (
    "CREATE TABLE review (id int PRIMARY KEY, item int, FOREIGN KEY (item) REFERENCES item (id) ON DELETE CASCADE)"
)


def insert(database, ids, name="Lamp", table="item"):
    values = ", ".join(f"({id}, '{name} {id}', {id % 5})" for id in ids)
    database.run(f"INSERT INTO {table} VALUES {values}")


def items(database, table="item"):
    return database.run(f"SELECT * FROM {table} ORDER BY id")


def count(database, table="item"):
    return database.run(f"SELECT count(*) FROM {table}")[0][0]


def _system(name, database):
    if isinstance(database, SQLite):
        return f'[systems.{name}]\ntype = "sqlite"\npath = "{database.path}"\n'
    kind, key = ("mariadb", "url") if isinstance(database, MariaDB) else ("postgres", "dsn")
    return f'[systems.{name}]\ntype = "{kind}"\n{key} = "{database.url}"\n'


class Site:
    def __init__(self, hub, erp, shop):
        self._hub, self.erp, self.shop, self.running = hub, erp, shop, None
        self.node = None  # a test may open its own
        self.entity = ""  # further keys of `item`
        for each in (erp, shop):
            each.run(f"CREATE TABLE item {COLUMNS}")

    def start(self, erp="", shop="", directions=("in", "out"), more="", name="item"):
        """`erp` and `shop` are keys of their flows, whose names end in `name`."""
        self.stop()
        text = (
            f'[entities.item]\nresource = "item"\n{self.entity}\n'
            + _system("erp", self.erp)
            + _system("shop", self.shop)
        )
        for system, keys, direction in zip(("erp", "shop"), (erp, shop), directions, strict=True):
            text += f'[[flows]]\nname = "{system}.{name}"\nsystem = "{system}"\nentity = "item"\n'
            text += f'direction = "{direction}"\nlatency_max = 0\n{keys}\n'
        self.running = self._hub(text + more, node=self.node)
        self.store = self.running.pipeline.state

    def filled(self, rows, *, reviews=False, **flows):
        insert(self.erp, range(1, rows + 1))
        self.start(**flows)
        self.await_equal()
        self.verify()
        if reviews:
            self.shop.run(REVIEWS, "INSERT INTO review SELECT id, id FROM item")
        return self

    def stop(self):
        if self.running is not None:
            self.running.stop()

    def verify(self):
        until(lambda: all(row["verification"] for row in status(self.store)["flows"]))
        return {row["flow"]: row for row in verify(self.store, wait=20)}

    def await_equal(self):
        has(self.shop, "SELECT * FROM item ORDER BY id", items(self.erp))
        self.await_healthy()

    def await_healthy(self):
        with suppress(AssertionError):
            until(lambda: status(self.store)["state"] == "healthy" and not self.conflicts("open"))
            return
        raise AssertionError(status(self.store)["problems"] + status(self.store)["warnings"] + self.conflicts("open"))

    def conflicts(self, state=""):
        return [row for row in views.conflict_log(self.store, status=state) if row["flow"]]

    def question(self, kind):
        until(lambda: self.conflicts("open"))
        (conflict,) = self.conflicts("open")
        assert (conflict["kind"], status(self.store)["state"]) == (kind, "degraded"), conflict
        return conflict

    def decide(self, kind, side, **more):
        actions.resolve(self.store, self.question(kind)["id"], side=side, by="test", reason="Checked.", **more)


def effects(conflict):
    return [(each["table"], each["action"], each["rows"]) for each in conflict["effects"]]
