"""The triggers that a table can get.  Each function extends the schema, and returns the statements for the source."""

from tests.hub.randomised.column_types import AMOUNT, ID, TAG
from tests.hub.randomised.dialects import create_table, quoted
from tests.hub.randomised.schema import Column, Table
from tests.hub.randomised.setups import POSTGRES, SQLITE


def doubling(table, schema, kind, dice):
    """Keep a column at twice the value of another."""
    table.add(Column("doubled", AMOUNT, is_filled=True))
    return [
        f'ALTER TABLE {quoted(table.name)} ADD "doubled" integer',
        *_assignment(table, kind, dice, "INSERT", "doubled", 'NEW."order" * 2'),
        *_assignment(table, kind, dice, "UPDATE", "doubled", 'NEW."order" * 2'),
    ]


def counting(table, schema, kind, dice):
    """Count the updates of each row, so that a trigger which runs twice shows."""
    table.add(Column("revision", AMOUNT, is_nullable=False, default=0, is_filled=True))
    return [
        f'ALTER TABLE {quoted(table.name)} ADD "revision" integer NOT NULL DEFAULT 0',
        *_assignment(table, kind, dice, "UPDATE", "revision", 'OLD."revision" + 1'),
    ]


def auditing(table, schema, kind, dice):
    """Note each new row in a further table."""
    log = Table(dice.name("log"), key=("id",), is_open=False)
    log.add(Column("id", ID, is_nullable=False, ids_of=log.name, is_filled=True))
    log.add(Column("tag", TAG, is_nullable=False))
    schema[log.name] = log
    body = f'INSERT INTO {quoted(log.name)} ("tag") VALUES (NEW."tag")'
    return [create_table(log, schema, kind, dice), *_trigger(table, kind, dice, "AFTER INSERT", body)]


def available(setup):
    """Return the triggers whose effect is the same wherever a row is written.

    A copy of another kind has no triggers, so the source's run when its rows arrive, once for any number of changes.
    If two of three writers have a trigger, the hub asks what to do.
    """
    if setup.has_one_kind_of_writer:
        return [doubling, counting, auditing]
    return [doubling] if setup.writers.count(setup.source) == 1 else []


def _assignment(table, kind, dice, change, column, value):
    if kind == SQLITE:
        body = f'UPDATE {quoted(table.name)} SET "{column}" = {value} WHERE "tag" = NEW."tag"'
        return _trigger(table, kind, dice, 'AFTER UPDATE OF "order"' if change == "UPDATE" else "AFTER INSERT", body)
    body = f'NEW."{column}" := {value}' if kind == POSTGRES else f'SET NEW."{column}" = {value}'
    return _trigger(table, kind, dice, f"BEFORE {change}", body)


def _trigger(table, kind, dice, when, body):
    name = dice.name("trigger")
    table.triggers.append(name)
    head = f"CREATE TRIGGER {name} {when} ON {quoted(table.name)} FOR EACH ROW"
    if kind != POSTGRES:
        return [f"{head} BEGIN {body}; END"]
    function = f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$"
    return [function, f"{head} EXECUTE FUNCTION {name}()"]
