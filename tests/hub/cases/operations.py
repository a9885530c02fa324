"""What an application does to the row of a pair.  Each value that it writes names the pair and the site."""

from itertools import product

from crdtsync.hub.connectors.mysql.database import Ignoring
from tests.hub.cases import tables
from tests.hub.cases.dimensions import BRANCH, OFFICE, Pair
from tests.hub.cases.sites import Addition
from tests.hub.cases.tables import OLD, OTHER_REGION
from tests.hub.whole_databases.databases import DEADLOCK

DEADLOCKS_MAX = 5
STEPS = {OFFICE: 1, BRANCH: 2}  # keep the keys, and the amounts, of the two sites apart
# These give a row that they insert another quantity.  The others give it the first one, which a hub that compares it
# with a backup cannot tell from no change.
RECOUNTS = {("insert", OFFICE), ("insert", BRANCH), ("reinsert", OFFICE), ("recreate", BRANCH)}
NEW, UPSERTED = "new", "upserted"  # the labels of rows with keys of their own


class Application:
    """Works on one pair's row in `site`, on behalf of the site with this `name`.

    Each public method is one transaction.  It finds the row by its label, whatever its key has become.
    """

    def __init__(self, site, name, number, operation):
        self._site, self._name, self._number, self._setting = site, name, number, site.setting
        self._step, self._where = STEPS[name], f"pair = {number} AND label = '{OLD}'"
        self._recounts = self._setting.extra == "counter" and (operation.rpartition(" ")[2], name) in RECOUNTS
        self._key = tables.first_key(self._setting, number)  # the latest that this site has seen

    def perform(self, transaction):
        """InnoDB locks every row that a search passes, so an application has to repeat the victim of a deadlock."""
        for _ in range(DEADLOCKS_MAX):
            with Ignoring(DEADLOCK):
                return self._attempt(transaction)
        return self._attempt(transaction)

    def _attempt(self, transaction):
        with self._site.transaction():
            self._row = next(iter(self._site.items(self._where)), None)
            self._key = (self._row or {}).get("id", self._key)
            getattr(self, transaction)()

    def edit(self):
        self._site.update(self._where, self._naming())

    def note(self):
        self._site.update(self._where, {"note": self._text("note")})

    def null(self):
        self._site.update(self._where, dict.fromkeys(self._naming()))

    def add(self):
        self._site.update(self._where, self._addition())

    def cancel(self):
        """Both sites write the same note, and add the same amount."""
        self._site.update(self._where, {"note": f"p{self._number} cancelled", "quantity": Addition(1)})

    def count(self):
        """Both sites enter the same stock-take."""
        self._site.update(self._where, {"quantity": tables.QUANTITY - 10})

    def leave(self):
        self._site.update(self._where, {"region": OTHER_REGION})

    def insert(self):
        """Both sites insert the same natural key and the same unique value, but different notes."""
        row = self._fresh_row() | {"label": NEW, "code": f"p{self._number} {NEW}"} | self._new_key()
        self._site.insert("items", row if self._setting.key == "natural" else row | {"label": f"{NEW} {self._name}"})

    def upsert(self):
        if self._setting.key == "keyless":
            self.overwrite() if self._row else self.duplicate()
        elif self._row or self._setting.key in ("natural", "shared"):
            row = self._fresh_row() | {"id": self._key}
            self._site.insert("items", row, or_update=self._naming() | self._addition())
        else:
            self.duplicate()

    def overwrite(self):
        """Do what an upsert does if it finds the row."""
        self._site.update(self._where, self._naming() | self._addition())

    def duplicate(self):
        """Do what an upsert does if it finds no row, and the application does not choose the key."""
        label = OLD if self._setting.key == "keyless" else UPSERTED  # a part names its item by the label
        self._site.insert("items", self._fresh_row() | {"label": label})

    def replace(self):
        """Insert a row under a key that only another site has, and choose it when the hub asks."""
        self._site.update(self._where, self._fresh_row())
        if self._setting.extra == "trigger":
            self._site.run("UPDATE audit SET label = 'INSERT' WHERE id = (SELECT max(id) FROM audit)")

    def child(self):
        if self._row:
            part = {"pair": self._number, "label": self._name, "item": self._key}
            self._site.insert("parts", part | self._new_key(self._name))

    def delete(self):
        if self._row and self._setting.children == "restrict":
            self._site.run(f"DELETE FROM parts WHERE item = {self._key!r}")
        self._site.delete(self._where)

    def rekey(self):
        first = tables.first_key(self._setting, self._number)
        self._site.update(self._where, {"id": first + (self._name if isinstance(first, str) else self._step)})

    def reinsert(self):
        self.delete()
        self.insert_again()

    def insert_again(self):
        self._site.insert("items", self._fresh_row() | {"id": self._key})

    def _text(self, column):
        return f"p{self._number} {column} of {self._name}"

    def _naming(self):
        return {name: self._text(name) for name in (("name", "code") if self._setting.extra == "unique" else ["name"])}

    def _addition(self):
        return {"quantity": Addition(self._step)} if self._setting.extra == "counter" else {}

    def _fresh_row(self):
        """Return a row without a key, which has the old row's unique value."""
        row = tables.old_item(self._setting, self._number) | {"name": self._text("name"), "note": self._text("note")}
        row.pop("id", None)
        return row | ({"quantity": 200 * self._step + 50} if self._recounts else {})

    def _new_key(self, suffix=""):
        """With shared ids, the application keeps new ids apart.  A generated key is left to the database."""
        first = tables.first_key(self._setting, self._number)
        if self._setting.key == "natural":
            return {"id": f"{first} {NEW}{suffix}"}
        return {"id": first + 4 + self._step} if self._setting.key == "shared" else {}


def transactions_of(operation):
    """Return the names of an operation's transactions.  The hub can work between two of them."""
    return {"nothing": [], "recreate": ["delete", "insert_again"]}.get(operation, operation.split()[:1])


def operations_of(setting):
    is_offered = {
        "add": setting.extra == "counter",
        "child": setting.has_children,
        "rekey": setting.key != "keyless",
        "leave": setting.layout == "subsets",
    }
    return [name for name in OPERATIONS if is_offered.get(name, True)]


# `edit` and `null` set one field, and `note` another.  `reinsert` deletes the row and inserts it again in one
# transaction, and `recreate` in two.  `leave` moves the row out of the branch's subset.
OPERATIONS = (
    "nothing", "edit", "note", "null", "add", "insert", "upsert", "child", "delete", "rekey", "reinsert", "recreate",
    "leave",
)  # fmt: skip
# Both sites report one event.  Run these by themselves, since SQLite's log does not tell the transactions of one moment
# apart, and the hub would take the other pairs' new rows for receipts.
REPEATS = [Pair(len(OPERATIONS) ** 2 + number, name, name) for number, name in enumerate(("cancel", "count"), 1)]


def is_repeat(setting, pair):
    """Return whether the hub should ask if both sites' changes of the pair's counter are to count."""
    return (
        setting.extra == "counter" and setting.overlaps and (pair in REPEATS or {*pair[1:]} <= {"reinsert", "recreate"})
    )


def takes_row_twice(setting, pair):
    """Return whether both sites update or delete a row without a key, so that the hub asks about its new versions."""
    return setting.key == "keyless" and setting.overlaps and not {"nothing", "insert"} & {*pair[1:]}


def may_clash(setting, pair):
    """Return whether the hub may find two new rows under the pair's key, and ask which one stays.

    A row that `recreate` inserts is a new one if the hub has read its deletion by itself.
    """
    if pair.first == "leave" or pair.first == pair.second == "insert":
        return True
    return setting.overlaps and "recreate" in pair and {*pair[1:]} <= {"reinsert", "recreate"}


def pairs_of(setting):
    """Return all pairs of the setting's operations.  A pair has the same number in every setting."""
    offered = operations_of(setting)
    numbered = (Pair(number, *both) for number, both in enumerate(product(OPERATIONS, repeat=2), 1))
    return [pair for pair in numbered if pair.first in offered and pair.second in offered]


def perform(site, name, operations, between=lambda: None):
    """Run each pair's operation, which `operations` has by its number.  `between` is called between the rounds."""
    applications = {number: Application(site, name, number, each) for number, each in operations.items()}
    for position in 0, 1:
        for number, operation in operations.items():
            for transaction in transactions_of(operation)[position : position + 1]:
                applications[number].perform(transaction)
        if not position and "recreate" in operations.values():
            between()
            site.read_schema()
