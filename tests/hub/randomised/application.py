"""Runs each statement in the oracle, and then in one database of the hub.

The oracle decides: a statement that it refuses is dropped, and so is one that clashes with another site's claims.  No
choice looks at a database of the hub, so a seed gives the same statements in every run.
"""

from collections import Counter
from contextlib import contextmanager, suppress

from tests.hub.randomised.claims import Claims, claim_of
from tests.hub.randomised.schema import Schema
from tests.hub.randomised.sites import is_refusal, is_transient
from tests.hub.randomised.statements import Delete, Id, Update, Verbatim
from tests.hub.whole_databases.databases import ERRORS

DELETIONS_MAX = 90  # from one table.  Above 100, the hub may ask a person, as it is meant to
ATTEMPTS = 20


class Application:
    def __init__(self, oracle, journal):
        self.oracle, self.schema, self.claims, self._journal = oracle, Schema(), Claims(), journal
        self.rows = {}  # by table and tag, what ties the oracle's rows to each other.  It is replaced, never changed
        self.deletions = Counter()

    @contextmanager
    def transaction(self, site):
        transaction = Transaction(self, site)
        self.oracle.begin()
        yield transaction
        self.oracle.run(transaction.end)
        if transaction.statements:
            self._repeat(site, transaction.statements, transaction.end)

    def migrate(self, site, statements):
        """Run statements that `schema` already reflects."""
        for statement in statements:
            self._journal.note(site.name, statement)
            self.oracle.run(statement)
            _with_attempts(site, lambda statement=statement: site.run(statement))
        self.rows = {table.name: self.read(table) for table in self.schema.values()}

    def read(self, table, tags=None):
        """Return the oracle's rows by tag, without the columns that only an update which names them can change."""
        filled = (each.name for each in table.columns.values() if each.is_filled and each.is_predictable)
        names = sorted({"tag", *filled}.union(*table.groups))
        return {row["tag"]: row for row in self.oracle.read(table, names, tags)}

    def _repeat(self, site, statements, end):
        def attempt():
            texts = []
            try:
                site.begin()
                for statement in statements:
                    texts.append(statement.sql(site))
                    site.run(texts[-1])
                site.run(end)
            finally:
                self._journal.note(site.name, *texts, *([end] if len(texts) > 1 or end != "COMMIT" else []))

        _with_attempts(site, attempt)


class Transaction:
    def __init__(self, application, site):
        self.site, self.schema, self.statements, self.end = site, application.schema, [], "COMMIT"
        self._application, self._oracle, self._first_rows = application, application.oracle, application.rows

    def may_use(self, *thing):
        """Whether no other site has changed the thing.  It spares statements that `run` would drop."""
        return self._application.claims.may_use(self.site, thing)

    def tags(self, table):
        return [tag for tag in self._application.rows[table.name] if self.may_use("row", table.name, tag)]

    def values(self, table, tag, names):
        """Return a row's values in columns of a key, a unique rule or a foreign key, in the form for a statement."""
        rows = self._application.rows

        def value(column, shown):
            if shown is None:
                return None
            if column.ids_of:
                return next(Id(column.ids_of, key) for key, row in rows[column.ids_of].items() if row["id"] == shown)
            return column.type.read(shown)

        return [value(table.columns[name], rows[table.name][tag][name]) for name in names]

    def run(self, statement):
        """Return whether the statement is kept."""
        application = self._application
        if not statement.tags:
            return False
        self._oracle.run("SAVEPOINT attempt")
        if self._is_accepted(statement):
            rows, changes = self._effect(statement)
            claim = claim_of(statement, changes, self.schema)
            deletions = application.deletions + Counter(table.name for table, _, _, new in changes if new is None)
            if application.claims.allow(self.site, claim) and max(deletions.values(), default=0) <= DELETIONS_MAX:
                application.claims.take(self.site, claim)
                application.rows, application.deletions = rows, deletions
                self.statements.append(statement)
                return True
        self._oracle.run("ROLLBACK TO SAVEPOINT attempt")
        return False

    def roll_back(self):
        """End with ROLLBACK.  No statement may follow."""
        self.end, self._application.rows = "ROLLBACK", self._first_rows

    @contextmanager
    def undone(self):
        """The statements in this block are rolled back to a savepoint."""
        rows, name = self._application.rows, f"undone{len(self.statements)}"
        self._run_verbatim(f"SAVEPOINT {name}")
        yield
        self._run_verbatim(f"ROLLBACK TO SAVEPOINT {name}")
        self._application.rows = rows

    def _run_verbatim(self, text):
        self._oracle.run(text)
        self.statements.append(Verbatim(text))

    def _is_accepted(self, statement):
        try:
            self._oracle.run(statement.sql(self._oracle))
        except ERRORS as error:
            if not is_refusal(error):
                raise
            return False
        return True

    def _effect(self, statement):
        """Return the application's next `rows`, and the changes that lead there, with those of cascades."""
        table, before = statement.table, self._application.rows
        is_new_key = isinstance(statement, Update) and set(statement.columns) & set(table.key)
        if is_new_key or isinstance(statement, Delete):
            after = {each.name: self._application.read(each) for each in self.schema.with_descendants(table)}
        else:
            after = {table.name: before[table.name] | self._application.read(table, statement.tags)}
        changes = [
            (self.schema[name], tag, before[name].get(tag), rows.get(tag))
            for name, rows in after.items()
            for tag in before[name].keys() | rows.keys()
            if before[name].get(tag) != rows.get(tag)
        ]
        return before | after, changes


def _with_attempts(site, call):
    for left in reversed(range(ATTEMPTS)):
        try:
            return call()
        except ERRORS as error:
            if not left or not is_transient(error):
                error.add_note(f"{site.name} has refused a statement that the oracle has accepted.")
                raise
            with suppress(*ERRORS):
                site.run("ROLLBACK")
    return None
