"""The kinds of write.  Each is a function of a transaction, a table and dice, and has a weight in `WRITES`."""

from tests.hub.randomised.column_types import Sql
from tests.hub.randomised.statements import Delete, Displace, Insert, Update


def insert(transaction, table, dice, count=None, given=None):
    """Insert rows with one statement.  Columns that may be left out sometimes are."""
    count = count or dice.weighted({1: 6, 2: 2, 5: 1})
    columns = [
        each
        for each in _free_columns(transaction, table)
        if dice.chance(0.8) or not (each.is_nullable or each.default is not None)
    ]
    parents = {each: _parents(transaction, table, each, dice, count) for each in table.references}
    if not all(parents.values()):
        return
    rows = []
    for _ in range(count):
        row = {name: _key_value(table.columns[name], dice, is_new=count > 2) for name in _own_keys(table)}
        for choices in parents.values():
            row |= dice.choice(choices)
        row |= {each.name: _value(each, dice, is_small=count > 20) for each in columns}
        rows.append({"tag": dice.name("row"), **row, **(given or {})})
    copies = dice.choice((1, 1, 2, 3)) if not table.rules and count < 20 else 1
    transaction.run(Insert(table, rows * copies))


def update(transaction, table, dice, count=None):
    tags = dice.some(transaction.tags(table), count or dice.weighted({1: 8, 3: 2, 12: 1}))
    columns = dice.some(_free_columns(transaction, table), dice.weighted({1: 4, 2: 2, 4: 2, 20: 1}))
    if columns:
        transaction.run(
            Update(table, tags, {each.name: _value(each, dice, is_small=len(tags) > 3) for each in columns})
        )


def increment(transaction, table, dice):
    """Give many rows a different value each."""
    tags = dice.some(transaction.tags(table), dice.choice((1, 5, 30)))
    transaction.run(Update(table, tags, {"order": Sql('coalesce("order", 0) + 1')}))


def change_and_change_back(transaction, table, dice):
    tags = dice.some(transaction.tags(table), 1)
    if transaction.run(Update(table, tags, {"order": Sql('"order" + 1')})):
        transaction.run(Update(table, tags, {"order": Sql('"order" - 1')}))


def delete(transaction, table, dice):
    tags = dice.some(transaction.tags(table), dice.weighted({1: 5, 3: 1}))
    transaction.run(Delete(table, tags, is_one_copy=not table.key and len(tags) == 1 and dice.chance(0.5)))


def replace(transaction, table, dice):
    """Delete a row, and give its key and its unique values to a new one."""
    if tag := dice.one(transaction.tags(table)):
        names = _own_keys(table)
        values = dict(zip(names, transaction.values(table, tag, names), strict=True))
        if transaction.run(Delete(table, [tag])):
            insert(transaction, table, dice, 1, values)


def displace(transaction, table, dice):
    """Insert a row that pushes another one out, since it has the same key or the same values in a unique rule."""
    rule = dice.one([names for names in table.rules if set(names) <= set(_own_keys(table))])
    if rule and (tag := dice.one(transaction.tags(table))):
        values = dict(zip(rule, transaction.values(table, tag, rule), strict=True))
        earlier = len(transaction.statements)
        if None not in values.values() and transaction.run(Delete(table, [tag])):
            insert(transaction, table, dice, 1, values)
        if len(both := transaction.statements[earlier:]) == 2:
            transaction.statements[earlier:] = [Displace(*both)]


def move(transaction, table, dice):
    """Give rows another parent, or none."""
    if table.references:
        reference = dice.choice(table.references)
        tags = dice.some(transaction.tags(table), 1 if set(reference.columns) & set(table.key) else dice.randint(1, 2))
        if (parents := _parents(transaction, table, reference, dice, 1)) and parents[0]:
            transaction.run(Update(table, tags, parents[0]))


def change_key(transaction, table, dice):
    """Change a column of the primary key or of a unique rule."""
    if name := dice.one(_own_keys(table)):
        value = _key_value(table.columns[name], dice)
        transaction.run(Update(table, dice.some(transaction.tags(table), 1), {name: value}))


def swap_keys(transaction, table, dice):
    """Exchange such a column between two rows, by way of a third value."""
    name, tags = dice.one(_own_keys(table)), dice.some(transaction.tags(table), 2)
    if name and len(tags) == 2:
        (first,), (second,) = (transaction.values(table, tag, [name]) for tag in tags)
        spare = _key_value(table.columns[name], dice, is_new=True)
        for tag, value in ((tags[0], spare), (tags[1], first), (tags[0], second)):
            if not transaction.run(Update(table, [tag], {name: value})):
                return


def undo_some(transaction, table, dice):
    with transaction.undone():
        dice.choice((insert, update, delete))(transaction, table, dice)


WRITES = {
    insert: 12,
    update: 14,
    increment: 2,
    change_and_change_back: 1,
    delete: 3,
    replace: 2,
    displace: 3,
    move: 3,
    change_key: 3,
    swap_keys: 1,
    undo_some: 1,
}


def usable_tables(transaction):
    return [table for table in transaction.schema.open_tables if transaction.may_use("table", table.name)]


def _free_columns(transaction, table):
    return [each for each in table.free_columns if transaction.may_use("column", table.name, each.name)]


def _own_keys(table):
    """Return the columns of the key and the unique rules whose values the application invents."""
    referring = {name for reference in table.references for name in reference.columns}
    names = (name for rule in table.rules for name in rule)
    return [name for name in names if name not in {"tag", *referring} and not table.columns[name].is_filled]


def _key_value(column, dice, *, is_new=False):
    if is_new:
        return column.type.draw(dice)
    return None if column.is_nullable and dice.chance(0.2) else column.type.value(dice)


def _value(column, dice, *, is_small):
    if column.is_nullable and dice.chance(0.2):
        return None
    return dice.choice(column.type.samples) if is_small else column.type.value(dice)


def _parents(transaction, table, reference, dice, count):
    """Return the values from which `count` rows choose for the reference.  The list is empty if there are none."""
    if not transaction.may_use("column", table.name, reference.columns[0]):
        return [{}]
    parent = transaction.schema[reference.parent]
    tags = dice.some(transaction.tags(parent), min(count, 20))
    choices = [dict(zip(reference.columns, transaction.values(parent, tag, parent.key), strict=True)) for tag in tags]
    if table.columns[reference.columns[0]].is_nullable and (dice.chance(0.25) or not choices):
        choices.insert(0, dict.fromkeys(reference.columns))
    return choices
