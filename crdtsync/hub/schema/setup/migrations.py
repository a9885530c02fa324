"""The tables in which frameworks note which migrations have run.

Such a table describes its own database's schema.  Where the hub creates the schema, it copies the table one way, so
that the application finds nothing to migrate.  A database that has the table runs its own migrations, and notes them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.names import listed
from crdtsync.hub.schema.setup.targets import Target

# In lower case.
NAMES = {
    *("django_migrations", "south_migrationhistory", "alembic_version", "migrate_version", "aerich", "_yoyo_migration"),
    *("schema_migrations", "ar_internal_metadata"),  # Rails; the first also Ecto, dbmate and golang-migrate
    *("flyway_schema_history", "databasechangelog", "databasechangeloglock", "play_evolutions"),
    *("_prisma_migrations", "knex_migrations", "knex_migrations_lock", "sequelizemeta", "sequelizedata"),
    *("typeorm_metadata", "mikro_orm_migrations", "__drizzle_migrations", "kysely_migration", "kysely_migration_lock"),
    *("pgmigrations", "adonis_schema", "adonis_schema_versions"),
    *("__efmigrationshistory", "__efmigrationslock", "__migrationhistory"),
    *("doctrine_migration_versions", "phinxlog"),
    *("goose_db_version", "gorp_migrations", "atlas_schema_revisions"),
    *("_sqlx_migrations", "__diesel_schema_migrations", "seaql_migrations", "refinery_schema_history"),
}
# An application may have a table of its own whose name ends like this, so the columns have to be these too.
ENDINGS = [
    ("migrations", {"id", "migration", "batch"}),  # Laravel
    ("migrations", {"id", "timestamp", "name"}),  # TypeORM
    ("migrations", {"id", "name", "run_on"}),  # db-migrate
    ("migrations", {"id", "version", "class", "group", "namespace", "time", "batch"}),  # CodeIgniter
    ("migrations", {"version"}),  # Rails with a prefix, and its data migrations
    ("migration", {"version", "apply_time"}),  # Yii
    ("migration_versions", {"version"}),  # Doctrine 1
    ("migration_versions", {"version", "executed_at"}),  # Doctrine 2
    ("migration_versions", {"version", "executed_at", "execution_time"}),
    ("schema_info", {"version"}),  # Sequel
    ("schemaversions", {"schemaversionsid", "scriptname", "applied"}),  # DbUp
    ("versioninfo", {"version", "appliedon", "description"}),  # FluentMigrator
]
FLYWAY_COLUMNS = {"installed_rank", "script", "checksum", "installed_on", "success"}  # under any name


def notes_migrations(table: TableDefinition) -> bool:
    name, columns = table.name.rpartition(".")[2].lower(), {column.name.lower() for column in table.columns}
    if name in NAMES or columns >= FLYWAY_COLUMNS:
        return True
    return any(name.endswith(ending) and columns == wanted for ending, wanted in ENDINGS)


def set_apart(subjects: Sequence[Subject], targets: Sequence[Target]) -> Iterator[str]:
    """Make these tables one-way, and take them out of the targets that have them.  Yields what a person should know."""
    for subject in subjects:
        if notes_migrations(subject.table):
            subject.is_one_way, subject.ids = True, "shared"
    yield from leave_out_existing(targets)


def leave_out_existing(targets: Sequence[Target]) -> Iterator[str]:
    """Take such a table out of the targets that have it, if it is one-way.  Yields what a person should know."""
    for target in targets:
        one_way = (each for each in target.placements if each.subject.is_one_way)
        name, found = target.address.name, [each for each in one_way if notes_migrations(each.subject.table)]
        target.placements = [each for each in target.placements if not (each.exists and each in found)]
        if own := [each.resource for each in found if each.exists]:
            yield f"Left out for {name}, which notes its own migrations: {listed(own)}. Run migrations in both."
        if copied := [each.resource for each in found if not each.exists]:
            yield f"These migration tables are copied one way to {name}: {listed(copied)}. Migrate only the source."
