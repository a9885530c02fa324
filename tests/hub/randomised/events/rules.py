"""Migrations that give up a rule.  The source then does at once what the rule would have refused or changed."""

from dataclasses import replace

from tests.hub.randomised import dialects, triggers, writes
from tests.hub.randomised.alterations import alter, dropping
from tests.hub.randomised.column_types import AMOUNT
from tests.hub.randomised.dialects import CHECKED_MAX, column_definition, quoted
from tests.hub.randomised.events.preparation import migration, plain_columns, try_rows
from tests.hub.randomised.schema import Column
from tests.hub.randomised.setups import POSTGRES
from tests.hub.randomised.statements import Delete, Update


def _has_ids(table, names):
    return any(table.columns[name].ids_of for name in names)


def _droppable_references(trial, table):
    first = [each for each in table.references if not each.is_late]  # which all copies have
    return [each for each in first if trial.schema.is_leaf(table) or not _has_ids(table, each.columns)]


@migration(_droppable_references, is_exclusive=True)
def drop_foreign_key(trial, dice, table, reference):
    """A generated id may be used again, and each database would then give an orphan another parent.

    So the orphans of such a key are deleted after an agreement, and the key returns.
    """
    trial.claim(("table", table.name), ("table", reference.parent))
    parents = _parents(trial, table, reference)
    line, clause = (
        dialects.foreign_key(reference, trial.schema),
        dropping(trial, table, "FOREIGN KEY", reference.columns),
    )
    table.references.remove(reference)
    alter(trial, table, postgres=clause, mariadb=clause, sqlite=(f", {line}", ""))
    _delete_some(trial, dice, trial.schema[reference.parent], parents)
    if _has_ids(table, reference.columns):
        trial.agree()
        trial.claim(("table", table.name), ("table", reference.parent))
        left = trial.application.rows[reference.parent]
        with trial.application.transaction(trial.source) as transaction:
            transaction.run(Delete(table, [tag for tag, parent in parents.items() if parent not in left]))
        table.references.append(reference)
        alter(trial, table, postgres=f"ADD {line}", mariadb=f"ADD {line}", sqlite=("", line))


def _other_actions(trial, table):
    """See `shapes.table` for why only a table with one parent refuses a deletion."""
    if any(each.is_late for each in table.references):  # SQLite has that one elsewhere in the table's definition
        return []
    cascades = [each for each in table.references if each.on_delete == "CASCADE"]
    optional = [(each, "SET NULL") for each in cascades if table.columns[each.columns[0]].is_nullable]
    is_single = len(table.references) == 1
    return optional + [(each, "NO ACTION") for each in cascades if is_single and each.parent != table.name]


@migration(_other_actions, is_exclusive=True)
def drop_cascade(trial, dice, table, choice):
    old, action = choice
    trial.claim(("table", table.name), ("table", old.parent))
    before, new = _foreign_keys(trial, table), replace(old, on_delete=action)
    table.references = [*(each for each in table.references if each != old), new]
    after, line = _foreign_keys(trial, table), dialects.foreign_key(new, trial.schema)
    clause = f"{dropping(trial, table, 'FOREIGN KEY', old.columns)}, ADD CONSTRAINT {dice.name('key')} {line}"
    alter(trial, table, postgres=clause, mariadb=clause, sqlite=(before, after))
    _delete_some(trial, dice, trial.schema[old.parent], _parents(trial, table, new))


def _foreign_keys(trial, table):
    return ", ".join(dialects.foreign_key(each, trial.schema) for each in table.references)


def _parents(trial, table, reference):
    """Return the tag of each row's parent, by the row's tag."""
    rows, key = trial.application.rows, trial.schema[reference.parent].key
    tags = {tuple(row[name] for name in key): tag for tag, row in rows[reference.parent].items()}
    found = {tag: tags.get(tuple(row[name] for name in reference.columns)) for tag, row in rows[table.name].items()}
    return {tag: parent for tag, parent in found.items() if parent}


def _delete_some(trial, dice, table, parents):
    with trial.application.transaction(trial.source) as transaction:
        any(transaction.run(Delete(table, [tag])) for tag in dice.some(set(parents.values()), 5))


@migration(lambda trial, table: [] if table.unique_index else table.uniques)
def drop_unique_key(trial, dice, table, names):
    trial.reserve(("table", table.name))
    clause, rows = dropping(trial, table, "UNIQUE", names), trial.application.rows[table.name]
    tag = dice.one([tag for tag, row in rows.items() if all(row[name] is not None for name in names)])
    values = {name: table.columns[name].type.read(rows[tag][name]) for name in names if tag}
    table.uniques.remove(names)
    alter(trial, table, postgres=clause, mariadb=clause, sqlite=(f", UNIQUE ({quoted(*names)})", ""))
    with trial.application.transaction(trial.source) as transaction:
        writes.insert(transaction, table, dice, 3, values)


@migration(lambda trial, table: table.checks)
def drop_check(trial, dice, table, name):
    table.checks.remove(name)
    clause = f"DROP CONSTRAINT {name}"
    alter(trial, table, postgres=clause, mariadb=clause, sqlite=(f", {dialects.check(name)}", ""))
    try_rows(trial, dice, table, lambda tag: Update(table, [tag], {"order": CHECKED_MAX + 1}))


@migration(lambda trial, table: [each for each in plain_columns(table) if not each.is_nullable])
def drop_not_null(trial, dice, table, column):
    trial.reserve(("column", table.name, column.name), ("defaults", table.name))
    before = column_definition(column, trial.source.kind)
    column.is_nullable = True
    after = column_definition(column, trial.source.kind)
    clause = f"ALTER {quoted(column.name)} DROP NOT NULL"
    alter(trial, table, postgres=clause, mariadb=f"MODIFY {after}", sqlite=(before, after))
    try_rows(trial, dice, table, lambda tag: Update(table, [tag], {column.name: None}))


@migration(lambda trial, table: table.triggers[:1], is_exclusive=True, when=triggers.available)
def drop_trigger(trial, dice, table, _):
    """All of the table's go.  With half of a pair, a value would depend on how many changes arrive as one."""
    trial.claim(("table", table.name))
    names, table.triggers = table.triggers, []
    place = f" ON {quoted(table.name)}" if trial.source.kind == POSTGRES else ""
    trial.migrate([f"DROP TRIGGER {name}{place}" for name in names])
    with trial.application.transaction(trial.source) as transaction:
        writes.insert(transaction, table, dice, 1)
        writes.increment(transaction, table, dice)


def _new_keys(trial, table):
    """A wider key, or another one.  MariaDB may need the index of the old key for a foreign key."""
    if not table.key or table.has_generated_key or table.partitions or not trial.schema.is_leaf(table):
        return []
    is_referring = any(set(each.columns) & set(table.key) for each in table.references)
    return ["wider"] if is_referring or _has_ids(table, table.key) or "tag" in table.key else ["wider", "other"]


@migration(_new_keys, is_exclusive=True)
def change_primary_key(trial, dice, table, way):
    """Afterwards, a second row gets the former key of another."""
    # The copy's table is made again, and has its foreign keys only after its rows.
    trial.claim(("table", table.name), *(("table", each.parent) for each in table.references))
    old, clause, added, values = table.key, dropping(trial, table, "PRIMARY KEY", table.key), "", {}
    with trial.application.transaction(trial.source) as transaction:
        tag = dice.one(transaction.tags(table))
        given = dict(zip(old, transaction.values(table, tag, old), strict=True)) if tag else {}
    if way == "wider":
        column = table.add(Column(dice.name("k"), AMOUNT, is_nullable=False, default=1))
        table.key, given[column.name], values[column.name] = (*old, column.name), 2, "1"
        added = f"{column_definition(column, trial.source.kind)}, "
    else:
        table.key = ("tag",)
    key = f"PRIMARY KEY ({quoted(*table.key)})"
    clause = f"{added and 'ADD ' + added}{clause}, ADD {key}"
    trial.questions.note_new_key(table)
    alter(
        trial,
        table,
        postgres=clause,
        mariadb=clause,
        sqlite=(f"PRIMARY KEY ({quoted(*old)})", added + key),
        values=values,
    )
    with trial.application.transaction(trial.source) as transaction:
        writes.insert(transaction, table, dice, 1, given)
