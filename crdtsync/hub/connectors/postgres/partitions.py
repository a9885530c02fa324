"""Takes the partitions that a model has given up out of an exact copy.  The log shows no row of this."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.connectors.postgres.alterations import LAST_NAME
from crdtsync.hub.connectors.postgres.database import Transaction
from crdtsync.hub.connectors.postgres.schema.entries import PostgresObject
from crdtsync.hub.connectors.postgres.schema.writing import BOUNDS, SchemaWriter
from crdtsync.hub.connectors.sql import literal
from crdtsync.hub.kit.catalogue import SchemaObject, SchemaRefused


def replace_partitions(writer: SchemaWriter, old: Sequence[SchemaObject], new: Sequence[SchemaObject]) -> None:
    """See `HasPartitions`."""
    assert isinstance(old[0], PostgresObject)
    parent, names = old[0].relation, [each.id.name for each in old]
    with writer.changing() as transaction:
        if not new:
            _require_empty(transaction, names)  # before any lock is taken
        elif len(old) == len(new) == 1 and (old[0].definition, old[0].namespace) == (
            new[0].definition,
            new[0].namespace,
        ):
            transaction.add(f"ALTER TABLE {names[0]} RENAME TO {LAST_NAME.findall(new[0].id.name)[0]}")
            return
        for name in names:
            transaction.add(f"ALTER TABLE {parent} DETACH PARTITION {name}")
        for each in new:
            _fill(transaction, parent, each, names)
        _require_empty(transaction, names)
        transaction.add(f"DROP TABLE {', '.join(names)}")


def _fill(transaction: Transaction, parent: str, wanted: SchemaObject, detached: list[str]) -> None:
    """Create a partition, and move its rows into it while it is detached, and so neither published nor triggered."""
    name = wanted.id.name
    transaction.add("; ".join(wanted.statements))
    ((bound, condition, columns),) = transaction.query(BOUNDS % literal(name))
    transaction.add(f"ALTER TABLE {parent} DETACH PARTITION {name}")
    for each in detached:
        transaction.add(
            f"WITH moved AS (DELETE FROM {each} WHERE {condition or 'true'} RETURNING {columns}) "
            f"INSERT INTO {name} ({columns}) OVERRIDING SYSTEM VALUE SELECT * FROM moved"
        )
    transaction.add(f"ALTER TABLE {parent} ATTACH PARTITION {name} {bound}")


def _require_empty(transaction: Transaction, names: list[str]) -> None:
    if transaction.query(" UNION ALL ".join(f"(SELECT 1 FROM {name} LIMIT 1)" for name in names)):
        raise SchemaRefused("the deletions of its rows have not arrived yet", is_passing=True)
