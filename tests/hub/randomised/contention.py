"""The tables that all sites write at once, and the transactions that they run there.

A statement runs in its site first, and in the oracle only if it has changed a row there: a site that is behind may
lack the row, or have the value already.  The oracle's result is then the only right one, for two reasons:

- Additions to a counter give the same total in any order.
- The sites take *turns* at all other fields, and the logs' clocks can tell two turns apart.  So the last edit wins.
"""

from decimal import Decimal

from tests.hub.clock import clock
from tests.hub.randomised import dialects
from tests.hub.randomised.application import ATTEMPTS
from tests.hub.randomised.column_types import AMOUNT, BIG_ID, ID, TAG, decimals
from tests.hub.randomised.schema import Column, Reference, Table
from tests.hub.randomised.setups import MARIADB
from tests.hub.randomised.sites import is_refusal, is_transient
from tests.hub.randomised.statements import Add, Delete, Edit, Id, Insert
from tests.hub.whole_databases.databases import ERRORS

COUNTERS = "*.balance,accounts.quantity"  # for `hub init`
IS_COUNTER = {"visits": True, "priority": False}  # the file states no policy for these, so the hub may ask
MONEY = decimals(14, 2, "numeric(14, 2)", "decimal(14, 2)", "DECIMAL(14, 2)")
RECURRING = {"state": ("packed", "cancelled", "sent", None), "priority": (1, 2, 3)}
HOT_ROWS = ["hot1", "hot2", "hot3", "hot4"]  # the tags in each table that all sites write
# Repairs and sessions have more rows, so that a field's last edit is often its only one in that site since an outage.
EDITED_ROWS = [*HOT_ROWS, *(f"warm{number}" for number in range(20))]
ENDING_SESSIONS, LASTING_SESSIONS = EDITED_ROWS[::2], EDITED_ROWS[1::2]
LEAVING_CUSTOMERS = 12
THINKING_SECONDS = 0.003  # for which a transfer holds its locks after each statement
CLOCK_SECONDS = 0.02  # between two turns


def _table(name, columns, *, has_generated_key, parent=None):
    table = Table(name, key=("id",) if has_generated_key else ("tag",), is_open=False)
    if has_generated_key:
        table.add(Column("id", ID, is_nullable=False, ids_of=name, is_filled=True))
    table.add(Column("tag", TAG, is_nullable=False))
    if parent:
        table.add(Column("customer", ID, is_nullable=False, ids_of=parent))
        table.references.append(Reference(("customer",), parent, "CASCADE", "NO ACTION"))
    for column, type in columns.items():
        table.add(Column(column, type, is_nullable=column == "state"))
    return table


def _tables(dice):
    edited = {"state": TAG, "priority": AMOUNT}
    counters = {"balance": MONEY, "quantity": AMOUNT, "visits": AMOUNT, "points": AMOUNT}
    return [
        _table("customers", {}, has_generated_key=True),
        _table("accounts", counters | {"state": TAG}, has_generated_key=dice.chance(0.5), parent="customers"),
        _table("tills", {"balance": MONEY}, has_generated_key=dice.chance(0.5)),
        _table("branches", {"balance": BIG_ID}, has_generated_key=dice.chance(0.5)),
        _table("transfers", {"amount": MONEY}, has_generated_key=True),
        _table("repairs", edited, has_generated_key=dice.chance(0.5), parent="customers"),
        _table("sessions", {"state": TAG, "page": TAG}, has_generated_key=False),
        _table("errands", {}, has_generated_key=True),
    ]


def _new_row(table, tag, dice, customer=HOT_ROWS[0]):
    values = {name: dice.choice(some) for name, some in RECURRING.items()}
    values |= {"tag": tag, "customer": Id("customers", customer), "page": dice.choice(("home", "cart"))}
    names = (name for name, column in table.columns.items() if not column.is_filled)
    return Insert(table, [{name: values.get(name, dice.choice((0, 100))) for name in names}])


class Contention:
    """`counts_points` says whether the running hub has `accounts.points` as a counter."""

    def __init__(self, trial):
        self.counts_points = False
        self._trial, self._schema = trial, trial.schema
        self._accounts = list(HOT_ROWS)
        self._leaving = [f"leaving{number}" for number in range(LEAVING_CUSTOMERS)]
        self._weights, self._worker = {}, None
        self._editors = {}  # by tag, the site whose turn it is
        self.held = {}  # by site, table and tag, the connection that keeps the row locked
        self._edited_until = 0.0  # the latest time that a log can give to any change so far

    def create_tables(self, dice):
        """Also choose the seed's mix of transactions.  Each mix lacks some kinds, whose repairs could hide a fault."""
        trial, schema, tables = self._trial, self._schema, _tables(dice)
        schema.update((table.name, table) for table in tables)
        trial.migrate([dialects.create_table(table, schema, trial.source.kind, dice) for table in tables])
        for table in (each for each in tables if each.name not in ("transfers", "errands")):
            tags = EDITED_ROWS if table.name in ("customers", "repairs", "sessions") else HOT_ROWS
            tags = tags + self._leaving * (table.name == "customers" or bool(table.references))
            self._run(trial.source, *(_new_row(table, tag, dice, customer=tag) for tag in tags))
        optional = {
            self._open_account: 0.3,
            self._count_visit: 2,
            self._edit_accounts: 1,
            self._save_sessions: 3,
            self._end_sessions: 1,
            self._edit_sessions: 1,
            self.remove_customer: 0.2,
            self._queue_errands: 3,
        }
        self._weights = {self._transfer: 5, self.sell: 3, self._award_points: 2, self._edit_repairs: 5}
        self._weights |= {kind: weight for kind, weight in optional.items() if dice.chance(0.6)}
        if trial.setup.has_incidents:  # without a log, nothing shows a row that was saved again as it was
            self._weights.pop(self._save_sessions, None)
            self._weights.pop(self._count_visit, None)  # a restored hub would forget the answer to its question
        self._worker = dice.choice(trial.writers)

    def begin_turn(self, dice):
        """Return the seconds that have to pass before the turn's first transaction."""
        self._editors = {tag: dice.choice(self._trial.writers) for tag in EDITED_ROWS}
        return max(0, self._edited_until + CLOCK_SECONDS - clock.time())

    def write(self, dice):
        """Run one transaction of the mix, or a few that belong together."""
        dice.weighted(self._weights)(dice)

    # -- rows that stay locked

    def hold_row(self, site, dice):
        """Lock a row until `release_rows`, and have another site move a cent to it."""
        table, tag = self._schema[dice.choice(("accounts", "tills"))], dice.choice(HOT_ROWS)
        if any(held[1:] == (table.name, tag) for held in self.held):
            return
        self._trial.journal.note(site.name, f"-- a session keeps {tag} of {table.name} locked")
        (key,) = table.key  # without an index, InnoDB would lock all rows
        (row,) = site.read(table, [key], [tag])
        connection = self.held[site, table.name, tag] = site.database.connect()
        connection.cursor().execute("BEGIN")
        connection.cursor().execute(f"SELECT * FROM {table.name} WHERE {key} = '{row[key]}' FOR UPDATE")
        other, cent = HOT_ROWS[HOT_ROWS.index(tag) - 1], Decimal("0.01")  # the readers know the sum of the tills
        additions = Add(table, tag, "balance", cent), Add(table, other, "balance", -cent)
        self._run(dice.one(set(self._trial.writers) - {site}), *additions)

    def release_rows(self):
        while self.held:
            self.held.popitem()[1].close()

    def _would_wait(self, site, statement):
        """Whether it may need a held row.  Statements find rows by tag, for which InnoDB may lock a whole table."""
        tags = statement.tags if isinstance(statement, Insert | Delete) else [statement.tag]
        is_scan = site.kind == MARIADB and statement.table.key != ("tag",)
        return any(held[:2] == (site, statement.table.name) and (is_scan or held[2] in tags) for held in self.held)

    # -- counters

    def _transfer(self, dice):
        """Do what pgbench does.  A site has only this one client, so a deadlock would be the hub's doing."""
        schema, cents = self._schema, dice.choice((1, -1)) * dice.choice((10, 20, dice.randint(1, 99_999)))
        amount = Decimal(cents).scaleb(-2)
        self._attempt(
            dice.choice(self._trial.writers),
            [
                Add(schema["accounts"], dice.choice(self._accounts), "balance", amount),
                Add(schema["tills"], dice.choice(HOT_ROWS), "balance", amount),
                Add(schema["branches"], HOT_ROWS[0], "balance", cents),
                Insert(schema["transfers"], [{"tag": dice.name("transfer"), "amount": amount}]),
            ],
            pause=THINKING_SECONDS,
        )

    def sell(self, dice):
        """The steps are small, so that the sites often reach equal values."""
        self._add(dice.choice(self._trial.writers), dice.choice(self._accounts), "quantity", dice.choice((-1, -1, 1)))

    def _count_visit(self, dice):
        self.visit(dice.choice(self._trial.writers), dice.choice(HOT_ROWS))

    def visit(self, site, tag):
        self._add(site, tag, "visits", 1)

    def _award_points(self, dice):
        """While the column is no counter, each row gets its points from only one site."""
        writers, row = self._trial.writers, dice.randrange(len(HOT_ROWS))
        site = dice.choice(writers) if self.counts_points else writers[row % len(writers)]
        self._add(site, HOT_ROWS[row], "points", dice.randint(1, 3))

    def _add(self, site, tag, column, amount):
        self._trial.questions.bare_updates.note(site, "accounts", tag, column, amount)
        self._run(site, Add(self._schema["accounts"], tag, column, amount))

    def _open_account(self, dice):
        self._accounts.append(dice.name("account"))
        self._run(dice.choice(self._trial.writers), _new_row(self._schema["accounts"], self._accounts[-1], dice))

    # -- edits in a known order

    def _turn(self, dice, tags):
        """Return a site, and a few of the rows at which it has its turn."""
        site = self._editors[dice.choice(tags)]
        return site, dice.some([tag for tag in tags if self._editors[tag] is site], dice.choice((1, 3, 6)))

    def _edit(self, dice, table, tags, column):
        site, tags = self._turn(dice, tags)
        if self._trial.setup.has_incidents:  # without a log, nothing shows a value that was changed and changed back
            column, values = "state", [dice.name("state")]
        else:
            values = RECURRING[column]
        self._run(site, *(Edit(self._schema[table], tag, column, dice.choice(values)) for tag in tags))

    def _edit_repairs(self, dice):
        self._edit(dice, "repairs", EDITED_ROWS, dice.choice(("state", "priority")))

    def _edit_accounts(self, dice):
        self._edit(dice, "accounts", HOT_ROWS, "state")

    def _edit_sessions(self, dice):
        """These rows never end.  A later edit would bring a deleted row back, which an UPDATE in the oracle cannot."""
        self._edit(dice, "sessions", LASTING_SESSIONS, "state")

    def _save_sessions(self, dice):
        table, (site, tags) = self._schema["sessions"], self._turn(dice, EDITED_ROWS)
        self._run(site, *(Delete(table, [tag]) for tag in tags), *(_new_row(table, tag, dice) for tag in tags))

    def _end_sessions(self, dice):
        site, tags = self._turn(dice, ENDING_SESSIONS)
        self._run(site, *(Delete(self._schema["sessions"], [tag]) for tag in tags))

    # -- deletions

    def remove_customer(self, dice, site=None):
        """The customer's repair and account go in a cascade, which MySQL does not log."""
        if self._leaving:
            site = site or dice.choice(self._trial.writers)
            self._run(site, Delete(self._schema["customers"], [self._leaving.pop()]))

    def _queue_errands(self, dice):
        """The other sites add jobs, and the worker's site deletes those that have reached it."""
        table, site = self._schema["errands"], dice.one(set(self._trial.writers) - {self._worker})
        if site is None or self._worker not in self._trial.writers:  # one of them has just been restored
            return
        self._run(site, Insert(table, [{"tag": dice.name("errand")} for _ in range(4)]))
        for row in self._worker.read(table, ["tag"])[:8]:
            self._run(self._worker, Delete(table, [row["tag"]]))

    # -- running them

    def _run(self, site, *statements):
        """Repeat the transaction as an application would.  The hub may insert a row between a DELETE and an INSERT."""
        for left in reversed(range(ATTEMPTS)):
            try:
                self._attempt(site, statements)
                return
            except ERRORS as error:
                if not (left and (is_transient(error) or is_refusal(error))):
                    raise

    def _attempt(self, site, statements, pause=0):
        if any(self._would_wait(site, statement) for statement in statements):
            return
        oracle, texts, effective = self._trial.oracle, [], []
        site.begin()
        try:
            for statement in statements:
                texts.append(statement.sql(site))
                if site.changes_rows(texts[-1]):
                    effective.append(statement)
                else:
                    texts[-1] += " -- no row"
                self._trial.runtime.hold_locks(pause)
            site.run("COMMIT")
        except ERRORS as error:
            error.add_note(f"A transaction of the application has failed in {site.name}.")
            texts.append("ROLLBACK")
            site.run("ROLLBACK")
            raise
        finally:
            self._trial.journal.note(site.name, *texts)
        now = clock.time()  # MariaDB's log has only whole seconds
        self._edited_until = max(self._edited_until, int(now) + 1 if site.kind == MARIADB else now)
        oracle.begin()
        for statement in effective:
            if isinstance(statement, Insert):  # it replaces a row that has yet to reach its site
                oracle.run(Delete(statement.table, statement.tags).sql(oracle))
            oracle.run(statement.sql(oracle))
        oracle.run("COMMIT")
