"""MLflow's tracking store, from the schema of release 0.9 through its Alembic migrations.

Its code fits only the last schema, so `fill` makes up rows for the earlier ones.
"""

import sys
from contextlib import suppress
from datetime import date

import sqlalchemy
from alembic import command
from alembic.migration import MigrationContext
from alembic.script import ScriptDirectory
from mlflow.entities import Metric
from mlflow.store.db.utils import _get_alembic_config
from mlflow.store.tracking.dbmodels.initial_models import Base
from mlflow.store.tracking.sqlalchemy_store import SqlAlchemyStore
from serving import serve

URL = sys.argv[1].replace("postgresql:", "postgresql+psycopg2:")
CHECKED = {"lifecycle_stage": "active", "source_type": "LOCAL", "status": "FINISHED", "workspace": "default"}


class Tracking:
    def __init__(self):
        self.engine = sqlalchemy.create_engine(URL, poolclass=sqlalchemy.NullPool)
        self.config = _get_alembic_config(URL)

    def install(self):
        Base.metadata.create_all(self.engine)
        self.migrate(1)

    def pending(self):
        with self.engine.connect() as connection:
            current = MigrationContext.configure(connection).get_current_revision()
        revisions = ScriptDirectory.from_config(self.config).iterate_revisions("head", current)
        return [each.revision for each in revisions][::-1]

    def migrate(self, count):
        command.upgrade(self.config, self.pending()[:count][-1])

    def fill(self, number):
        """Add a row to each table that takes a made-up one.  Each refers to the others of this call."""
        schema, rows = sqlalchemy.MetaData(), {}
        schema.reflect(self.engine, only=lambda name, _: not name.startswith(("crdtsync_", "alembic_")))
        for table in (each for each in schema.sorted_tables if "_saved_" not in each.name):
            given = (each for each in table.columns if each is not table.autoincrement_column and not each.computed)
            row = {column.name: value_of(column, number, rows) for column in given}
            with suppress(sqlalchemy.exc.IntegrityError), self.engine.begin() as connection:
                rows[table] = connection.execute(table.insert().values(row).returning(table)).one()._mapping
        return len(rows)

    def store(self):
        return SqlAlchemyStore(URL, "s3://artifacts")

    def work(self, name):
        store = self.store()
        run = store.create_run(store.create_experiment(name), "ann", 1, [], name)
        store.log_metric(run.info.run_id, Metric("loss", 0.5, 1, 0))

    def shows(self, name):
        store = self.store()
        (run,) = store.search_runs([store.get_experiment_by_name(name).experiment_id], "", 1)
        return run.data.metrics == {"loss": 0.5}


def value_of(column, number, rows):
    for key in column.foreign_keys:
        return rows.get(key.column.table, {}).get(key.column.name)
    if isinstance(column.type, sqlalchemy.JSON):
        return {"mlflow.llm.model": str(number)}
    text = CHECKED.get(column.name, f'{{"n": {number}}}' if isinstance(column.type, sqlalchemy.Text) else str(number))
    values = {str: text, bytes: text.encode(), bool: False, date: date.fromordinal(738000 + number)}
    return values.get(column.type.python_type, number)


serve(Tracking())
