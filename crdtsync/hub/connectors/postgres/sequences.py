"""Reads and sets the positions of all sequences, for `ids = "ranges"`, and their increments for interleaved ids."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Literal, NamedTuple

import psycopg2
from psycopg2 import errors

from crdtsync.hub.connectors.postgres.database import PATIENCE, Database, Transaction, unavailable_on_error
from crdtsync.hub.connectors.postgres.reader.catalog import together_sql
from crdtsync.hub.connectors.postgres.relations import table_name
from crdtsync.hub.connectors.sequences import Busy, Limit, Place, Position, Sequence, Sequences, highest_row_sql
from crdtsync.hub.connectors.series import SteppedSequences
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.kit.batching import chunks

BUSY = (errors.LockNotAvailable, errors.UndefinedTable, errors.InternalError_)  # the last two: it was dropped just now
NEXTVAL = r"nextval\('{name}'::regclass\)"
PLAIN = re.compile(rf"\(?{NEXTVAL.format(name='[^()]+')}(\)::[\w ]+)?")
LAST_BOUND = re.compile(r" TO \('?(\d+)'?[,)]")
SEQUENCES_TOGETHER = 1000  # in one statement, which can have only so many columns
TRIED = {2**53 - 1, 2**31 - 1, 2**15 - 1, *(10**digits - 1 for digits in range(2, 16))}

USERS_OWN = """
    FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace
    WHERE NOT seqcycle AND relpersistence != 't' AND relname !~ '^_?crdtsync_' AND has_schema_privilege(n.oid, 'usage')
"""
POSITIONS = f"""
    SELECT seqrelid::regclass::text, sign(seqincrement)::int, abs(seqincrement),
        seqrelid || '/' || extract(epoch FROM pg_postmaster_start_time()), has_sequence_privilege(seqrelid, 'select'),
        CASE WHEN has_sequence_privilege(seqrelid, 'select') THEN pg_sequence_last_value(seqrelid) END
    {USERS_OWN}
"""
DESCRIBED = f"""
    SELECT seqrelid::int8, seqrelid::regclass::text,
        CASE WHEN pg_table_is_visible(seqrelid) THEN '' ELSE nspname || '.' END,
        seqstart, seqincrement, seqmin, seqmax, has_sequence_privilege(seqrelid, 'update'),
        seqcache > 1, pg_has_role(relowner, 'usage')
    {USERS_OWN}
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')
    ORDER BY 2
"""
# Each column with the resource of its table, which for a partition is that of the whole.
COLUMNS = """
    WITH columns AS NOT MATERIALIZED (
        SELECT attrelid, attnum, attname, format_type(atttypid, atttypmod) AS type,
            CASE WHEN pg_table_is_visible(whole.oid) AND strpos(whole.relname, '.') = 0 THEN whole.relname::text
                ELSE nspname || '.' || whole.relname END AS resource
        FROM pg_attribute JOIN pg_class whole ON whole.oid = coalesce(pg_partition_root(attrelid), attrelid)
            JOIN pg_namespace n ON n.oid = whole.relnamespace
        WHERE whole.relkind IN ('r', 'p'))
"""
# A column that owns a sequence and has no default is an identity, or is filled by the application or a trigger.
USES = f"""
    {COLUMNS}
    SELECT seqrelid::int8, resource, attname, type, pg_get_expr(adbin, adrelid)
    FROM pg_sequence JOIN pg_depend ON refclassid = 'pg_class'::regclass AND refobjid = seqrelid
        JOIN pg_attrdef d ON classid = 'pg_attrdef'::regclass AND objid = d.oid
        JOIN columns ON attrelid = adrelid AND attnum = adnum
    UNION
    SELECT seqrelid::int8, resource, attname, type, NULL
    FROM pg_sequence JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = seqrelid AND deptype IN ('a', 'i')
        JOIN columns ON refclassid = 'pg_class'::regclass AND attrelid = refobjid AND attnum = refobjsubid
    WHERE NOT EXISTS (SELECT FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum)
    ORDER BY 2, 3
"""
REFERENCES = f"""
    {COLUMNS}
    SELECT DISTINCT parent.resource, parent.attname, child.resource, child.attname
    FROM pg_constraint, unnest(confkey, conkey) pair (referenced, referring), columns parent, columns child
    WHERE contype = 'f' AND (pg_partition_root(conrelid) IS NOT NULL OR pg_partition_root(confrelid) IS NOT NULL)
        AND (parent.attrelid, parent.attnum) = (confrelid, referenced)
        AND (child.attrelid, child.attnum) = (conrelid, referring)
"""
# What else restricts a column: a CHECK, the partitions that it selects, and any generated column that may use it.
RULES = f"""
    {COLUMNS}, numbered AS (
        SELECT * FROM columns c JOIN pg_attribute USING (attrelid, attnum, attname)
        WHERE (atthasdef OR attidentity != '') AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.attrelid))
    SELECT resource, attname, 'check', conname, pg_get_expr(conbin, conrelid)
    FROM numbered JOIN pg_constraint ON conrelid = attrelid AND contype = 'c' AND conkey = ARRAY[attnum]
    UNION ALL
    SELECT resource, attname, 'partition', relname, pg_get_expr(relpartbound, inhrelid)
    FROM numbered JOIN pg_partitioned_table ON partrelid = attrelid AND partstrat = 'r' AND partattrs[0] = attnum
        JOIN pg_inherits ON inhparent = attrelid JOIN pg_class part ON part.oid = inhrelid
    UNION ALL
    SELECT resource, n.attname, 'generated', g.attname, pg_get_expr(adbin, adrelid)
    FROM numbered n JOIN pg_attribute g ON g.attrelid = n.attrelid AND g.attgenerated != ''
        JOIN pg_attrdef ON adrelid = g.attrelid AND adnum = g.attnum
    WHERE strpos(pg_get_expr(adbin, adrelid), quote_ident(n.attname)) > 0
"""


class Rule(NamedTuple):
    kind: Literal["check", "partition", "generated"]
    name: str
    text: str  # its expression, or a partition's bounds


class PostgresSequences(Sequences, SteppedSequences):
    def __init__(self, db: Database) -> None:
        self._db = db
        self._unused: dict[str, tuple[Position, int]] = {}  # by name, with its step, as of the last call

    def positions(self, *, is_thorough: bool) -> dict[str, Position]:
        """`pg_sequence_last_value` is null for an unused sequence.  Its row says more, and is read once."""
        rows, known = self._query(POSITIONS), self._unused
        found, self._unused, unread = {}, {}, []
        for name, sign, step, epoch, may_read, value in rows:
            found[name] = Position(None if value is None else sign * value, epoch)
            if may_read and value is None:
                if name in known and (known[name][0].epoch, known[name][1]) == (epoch, step):
                    found[name], self._unused[name] = known[name][0], known[name]
                else:
                    unread.append((name, sign, step))
        for some in chunks(unread, SEQUENCES_TOGETHER):
            reads = (f"(SELECT ARRAY[last_value, is_called::int] FROM {name})" for name, _, _ in some)
            (states,) = self._query(f"SELECT {', '.join(reads)}")
            for (name, sign, step), (value, is_called) in zip(some, states, strict=True):
                found[name] = found[name]._replace(last=sign * value - (0 if is_called else step))
                self._unused[name] = found[name], step
        return found

    def described(self) -> list[Sequence]:
        ((use_rows, rule_rows, sequences),) = self._query(together_sql([USES, RULES, DESCRIBED]))
        uses = defaultdict(list)
        for oid, resource, column, type_, default in use_rows:
            uses[oid].append((Place(resource, column), type_, default))
        rules = defaultdict(list)
        for resource, column, *rule in rule_rows:
            rules[Place(resource, column)].append(Rule(*rule))
        found = []
        for oid, name, namespace, start, step, lowest, highest, may_set, is_cached, owns in sequences:
            sign, fills = (1 if step > 0 else -1), tuple(dict.fromkeys(place for place, _, _ in uses[oid]))
            expressions = [each for each in uses[oid] if each[2] and not PLAIN.fullmatch(each[2])]
            plain = tuple(place for place in fills if all(place != each[0] for each in expressions))
            limits = [limit for each in expressions for limit in self._default_limit(name, sign, *each)]
            limits += [limit for place in plain for limit in self._rule_limits(place, sign, rules[place])]
            bounds = sorted((sign * lowest, sign * highest))
            found.append(
                Sequence(
                    name,
                    namespace,
                    sign,
                    sign * start,
                    abs(step),
                    bounds[0],
                    bounds[1],
                    fills,
                    plain,
                    tuple(limits),
                    may_set,
                    is_cached and owns,
                    owns,
                )
            )
        return found

    def _default_limit(self, name: str, sign: int, place: Place, type_: str, default: str) -> Iterator[Limit]:
        """How far a default such as 'INV-' || lpad(nextval(...), 6, '0') fits its column and tells numbers apart."""
        call = re.compile(NEXTVAL.format(name=re.escape(name.replace("'", "''"))))

        def value(number: int) -> str:
            return f"({call.sub(f'({sign * number})::bigint', default)})::{type_}::text"

        return self._highest(partial(_tells_apart, value), TRIED, f"the default of {place.table}.{place.column}")

    def _rule_limits(self, place: Place, sign: int, rules: list[Rule]) -> Iterator[Limit]:
        """Yield the limits that the rules put on a column which holds the numbers as they are."""

        def value(expression: str, number: int) -> str:
            return f"(SELECT {expression} FROM (SELECT ({sign * number})::bigint AS {quote(place.column)}) trial)"

        for kind, name, text in rules:
            if kind == "check" and "<" in text:  # it may set an upper bound
                bounds = {int(digits) - less for digits in re.findall(r"\d+", text) for less in (0, 1)}
                cause = f"the constraint {name} of {place.table}"
                yield from self._highest(partial(value, text), TRIED | bounds, cause)
            elif kind == "generated":
                cause = f"the generated column {place.table}.{name}"
                yield from self._highest(partial(_tells_apart, partial(value, text)), TRIED, cause)
        ends = [LAST_BOUND.search(rule.text) for rule in rules if rule.kind == "partition"]
        if sign > 0 and ends and all(ends):  # so none is the default, or ends at MAXVALUE
            yield Limit(max(int(end[1]) for end in ends if end) - 1, f"the partitions of {place.table}")

    def _highest(self, condition: Callable[[int], str], numbers: Collection[int], cause: str) -> Iterator[Limit]:
        """The highest of the numbers for which a condition in SQL holds, if there is one."""
        for number in sorted(numbers, reverse=True):
            holds = False
            with suppress(psycopg2.Error), self._undone():
                holds = self._db.one(f"SET LOCAL transaction_read_only = on; SELECT {condition(number)}")
            if holds:
                yield Limit(number, cause)
                return

    def references(self) -> list[tuple[Place, Place]]:
        return [(Place(*row[:2]), Place(*row[2:])) for row in self._query(REFERENCES)]

    def highest_row(self, sequence: Sequence, places: Collection[Place], after: int, until: int) -> int:
        queries = (
            highest_row_sql(sequence, table_name(table), quote(column), after, until) for table, column in places
        )
        return max([after, *(int(value) for query in queries for (value,) in self._query(query) if value is not None)])

    def move(self, sequence: Sequence, last: int, until: int | None) -> None:
        name, sign = sequence.name, sequence.sign
        self._unused.pop(name, None)
        present = f"{sign} * last_value::numeric - CASE WHEN is_called THEN 0 ELSE {sequence.step} END"
        is_astray = f"{present} < {last}" + ("" if until is None else f" OR {present} > {until}")
        value, is_called = (last, True) if last >= sequence.lowest else (last + sequence.step, False)
        setval = f"setval({self._db.literal(name)}, {sign * value}, {is_called})"
        if self._query(f"SELECT {setval} FROM {name} WHERE {is_astray}") and sequence.is_cached and until is not None:
            # Any ALTER makes the other sessions forget the numbers that they have taken ahead.
            with suppress(Busy):
                self._query(f"ALTER SEQUENCE {name} NO CYCLE")

    def set_step(self, sequence: Sequence, step: int) -> None:
        self._query(f"ALTER SEQUENCE {sequence.name} INCREMENT {step:d}")

    def _query(self, statement: str) -> list[Any]:
        """Within the transaction that creates a table, a failure must not undo that.  `setval` is never undone."""
        with unavailable_on_error():
            try:
                with Transaction(self._db) if self._db.is_joined else nullcontext(self._db) as session:
                    return session.query(f"{PATIENCE}; {statement}")
            except BUSY:
                raise Busy from None

    @contextmanager
    def _undone(self) -> Iterator[None]:
        is_inner = self._db.in_transaction
        self._db.query(f"{'SAVEPOINT crdtsync_trial' if is_inner else 'BEGIN'}; {PATIENCE}")
        try:
            yield
        finally:
            self._db.query("ROLLBACK TO crdtsync_trial; RELEASE crdtsync_trial" if is_inner else "ROLLBACK")


def _tells_apart(value: Callable[[int], str], number: int) -> str:
    return f"{value(number)} != {value(number - 1)}"
