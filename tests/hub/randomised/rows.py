"""Compares the rows of a database with the oracle's, without any code of the hub."""

from collections import Counter, defaultdict

from tests.hub.randomised.journal import shortened

EXAMPLES = 4


def read(site, schema):
    return {table.name: site.read(table, list(table.columns)) for table in schema.values()}


def differences(schema, expected, found, *, is_exact):
    """Yield a sentence for each of the first rows that differ.  `expected` and `found` are results of `read`.

    Rows are paired by their tags, and a generated id stands for the tag of its row.  With `is_exact`, values must be
    spelled the same too.
    """
    for table in schema.values():
        columns = [column for column in table.columns.values() if column.is_predictable]
        yield from _table_differences(table, columns, expected, found, _reader, is_exact)


def copy_differences(schema, source, found, *, has_same_ids):
    """Like `differences`, against the source, for the values that the oracle cannot know."""
    for table in schema.values():
        columns = [each for each in table.columns.values() if not each.is_predictable or (has_same_ids and each.ids_of)]
        if columns:
            yield from _table_differences(table, columns, source, found, _plain_reader, is_exact=False)


def values_of(tables, table, tag, column):
    """Return a column's values in the rows with that tag, in a form that is the same for all databases."""
    read = _reader(column, tables, is_exact=False)
    shown = (row[column.name] for row in tables[table.name] if row["tag"] == tag)
    return [None if each is None else read(each) for each in shown]


def surplus_rows(table, expected, found):
    """Return the found rows that are not expected at all, or only under another key.

    In a table without a key, all of a row's values are its key.
    """
    columns = [table.columns[name] for name in table.key or table.columns if table.columns[name].is_predictable]

    def identities(tables):
        readers = [(each.name, _reader(each, tables, is_exact=False)) for each in columns]
        return [
            (row["tag"], *(None if row[name] is None else read(row[name]) for name, read in readers))
            for row in tables[table.name]
        ]

    present = identities(found)
    surplus = Counter(present) - Counter(identities(expected))
    return [row for row, identity in zip(found[table.name], present, strict=True) if identity in surplus]


def under_key_of(table, tag, expected, found):
    """Return the found rows that have the key which the row with this tag is expected to have."""

    def key_of(row, tables):
        return [_reader(table.columns[name], tables, is_exact=False)(row[name]) for name in table.key]

    keys = [key_of(row, expected) for row in expected[table.name] if row["tag"] == tag]
    return [row for row in found[table.name] if key_of(row, found) in keys]


def _table_differences(table, columns, expected, found, reader, is_exact):
    def by_tag(tables):
        readers, rows = [(each.name, reader(each, tables, is_exact)) for each in columns], defaultdict(Counter)
        for row in tables[table.name]:
            rows[row["tag"]][tuple(None if row[name] is None else read(row[name]) for name, read in readers)] += 1
        return rows

    right, actual = by_tag(expected), by_tag(found)
    tags = sorted(tag for tag in right.keys() | actual.keys() if right[tag] != actual[tag])
    for tag in tags[:EXAMPLES]:
        if right[tag].total() != actual[tag].total():
            yield f"{table.name} has {actual[tag].total()} rows with the tag {tag} instead of {right[tag].total()}"
            continue
        values = zip(columns, next(iter(right[tag] - actual[tag])), next(iter(actual[tag] - right[tag])), strict=True)
        wrong = [
            f"{column.name} is {value!r:.200} instead of {due!r:.200}" for column, due, value in values if value != due
        ]
        yield shortened(f"in {table.name}, {tag}: {'; '.join(wrong)}")
    if len(tags) > EXAMPLES:
        yield f"{table.name} differs in {len(tags) - EXAMPLES} further rows"


def _reader(column, tables, is_exact):
    if not column.ids_of:
        return _plain_reader(column, tables, is_exact)
    tags = {row["id"]: row["tag"] for row in tables[column.ids_of]}
    return lambda id: tags.get(id, "an id without a row")


def _plain_reader(column, tables, is_exact):
    def read(shown):
        try:
            return repr(shown) if is_exact else column.type.read(shown)
        except (ValueError, TypeError, KeyError, ArithmeticError):
            return f"the unreadable {shown!r}"

    return read
