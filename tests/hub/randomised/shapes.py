"""Invents tables and columns."""

import re
from decimal import Decimal

from tests.hub.randomised import column_types
from tests.hub.randomised.column_types import AMOUNT, BIG_ID, ID, KEY_TYPES, NOW, TAG, VALUE_TYPES, Sql
from tests.hub.randomised.schema import PERIOD, Column, Reference, Table
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE

TABLE_PREFIXES = {"t": 6, "Mixed": 1, "two words ": 1}
COLUMN_PREFIXES = {"c": 10, "Mixed": 1, "two words ": 1, "größe": 1, "per%cent": 1}
PRESENT_TIME = {POSTGRES: "CURRENT_TIMESTAMP", MARIADB: "CURRENT_TIMESTAMP(6)"}


def defaults(setup, type):
    """Return the values that every writer can have as a default.  `hub plan` names those that another kind lacks."""
    if not type.has_defaults:
        return []
    return [each for each in type.samples if setup.has_one_kind_of_writer or _is_simple(each)]


def _is_simple(value):
    if isinstance(value, int | float | Decimal):
        return re.fullmatch(r"True|False|-?[\d.]{1,15}", str(value))
    return not (isinstance(value, bytes) or getattr(value, "tzinfo", None) or re.search(r"[\\%\n]", str(value)))


def value_column(setup, dice, type=None):
    type = type or dice.choice(column_types.available(VALUE_TYPES, setup))
    default = dice.choice(defaults(setup, type)) if defaults(setup, type) and dice.chance(0.25) else None
    return Column(dice.name(dice.weighted(COLUMN_PREFIXES)), type, is_nullable=dice.chance(0.8), default=default)


def table(setup, schema, dice):
    """Return a new table, which may refer to those of the schema."""
    made = Table(dice.name(dice.weighted(TABLE_PREFIXES)))
    possible = [each for each in schema.open_tables if each.key and not each.partitions]
    parents = dice.some(possible, dice.weighted({0: 1, 1: 5, 2: 2}))
    shape = dice.weighted({"generated": 9, "natural": 4, "composite": 2, "within parent": 3, "none": 2})
    # Whether a row may go in the cascade that also takes its parent depends on the order of the foreign keys.
    refusing = ["NO ACTION"] if len(parents) == 1 else []
    if shape == "generated":
        id = made.add(Column("id", dice.choice((ID, BIG_ID)), is_nullable=False, ids_of=made.name, is_filled=True))
        made.key = (id.name,)
    elif shape == "within parent" and parents:
        owner = reference(made, parents.pop(), dice, dice.choice(["CASCADE", "CASCADE", *refusing]), is_nullable=False)
        made.key = (*owner.columns, _key_column(made, setup, dice, is_nullable=False))
    elif shape != "none":
        made.key = tuple(_key_column(made, setup, dice, is_nullable=False) for _ in range(1 + (shape == "composite")))
    made.add(Column("tag", TAG, is_nullable=False))
    for parent in parents:
        on_delete = dice.choice(["CASCADE", "CASCADE", "SET NULL", *refusing])
        reference(made, parent, dice, on_delete, is_nullable=on_delete == "SET NULL" or dice.chance(0.5))
    if made.has_generated_key and dice.chance(0.25):
        reference(made, made, dice, dice.choice(("CASCADE", "SET NULL")), is_nullable=True)
    if made.key and dice.chance(0.5):
        names = [_key_column(made, setup, dice, is_nullable=dice.chance(0.6)) for _ in range(dice.choice((1, 1, 2)))]
        made.uniques.append(tuple(names))
    made.add(Column("order", AMOUNT))  # a reserved word, and what triggers and formulas read
    for type in dice.sample(column_types.available(VALUE_TYPES, setup), dice.randint(3, 9)):
        made.add(value_column(setup, dice, type))
    if made.key and dice.chance(0.2):
        made.add(Column("computed", AMOUNT, formula='"order" + 1', is_filled=True))
    if made.key and dice.chance(0.2):
        now = Sql(PRESENT_TIME.get(setup.source, "CURRENT_TIMESTAMP"))
        made.add(Column("created", NOW, is_nullable=False, default=now, is_filled=True, is_predictable=False))
    return made


def unusual_table(setup, schema, dice):
    """Like `table`, but it may have partitions, an enum of its own, or a unique index in place of a key."""
    if setup.source != SQLITE and dice.chance(0.2):
        return _partitioned_table(setup, dice)
    made = table(setup, schema, dice)
    if not made.key and dice.chance(0.5):
        names = [_key_column(made, setup, dice, is_nullable=dice.chance(0.2)) for _ in range(dice.choice((1, 1, 2)))]
        made.unique_index, made.uniques = dice.name("index"), [tuple(names)]
    if setup.source != SQLITE and dice.chance(0.5):
        type = column_types.enum(dice.name("enum"), ("new", "on hold", "it's done", "größer"))
        made.add(value_column(setup, dice, type))
    return made


def _partitioned_table(setup, dice):
    """It has no foreign key, which MariaDB would refuse."""
    made = Table(dice.name(dice.weighted(TABLE_PREFIXES)), key=("tag", PERIOD))
    made.partitions = {period: dice.name("part") for period in (1, 2, 3)}
    made.add(Column("tag", TAG, is_nullable=False))
    made.add(Column(PERIOD, column_types.periods(made.partitions), is_nullable=False))
    made.add(Column("order", AMOUNT))
    made.add(value_column(setup, dice))
    return made


def reference(child, parent, dice, on_delete, *, is_nullable, is_late=False):
    """Give the child new columns that refer to the parent, and return their foreign key."""
    keys = [parent.columns[name] for name in parent.key]
    columns = [child.add(Column(dice.name("r"), key.type, is_nullable, ids_of=key.ids_of)) for key in keys]
    on_update = "NO ACTION" if child is parent or dice.chance(0.2) else "CASCADE"
    child.references.append(Reference(tuple(each.name for each in columns), parent.name, on_delete, on_update, is_late))
    return child.references[-1]


def _key_column(made, setup, dice, *, is_nullable):
    types = column_types.available(KEY_TYPES, setup)
    type = types[0] if dice.chance(0.3) else dice.choice(types)
    return made.add(Column(dice.name("k"), type, is_nullable)).name
