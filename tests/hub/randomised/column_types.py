"""The types of columns: how a source declares each, which values it gets, and how those are read from any database."""

import base64
import datetime as dt
import json
import struct
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal

from tests.hub.randomised.setups import KINDS, POSTGRES


@dataclass(frozen=True)
class Sql:
    """An expression, which goes into a statement as it is."""

    text: str


@dataclass(frozen=True)
class Type:
    declarations: tuple[str | None, ...]  # in the order of KINDS.  None if that kind of source lacks the type
    samples: tuple  # the values at which a connector is most likely to slip
    read: Callable = str  # turns what any kind of database shows into a value like the samples
    draw: Callable | None = None  # makes a further value from dice
    needs_one_kind: bool = False  # other kinds have no such values, or only stand-ins
    has_defaults: bool = True
    is_long: bool = False  # some of its values have many kilobytes
    wider: tuple[str | None, ...] = (None, None, None)  # what a migration can make of it
    enum: str = ""  # the name in PostgreSQL of an enum that only one column has.  Its labels are the samples

    def declared(self, kind):
        return self.declarations[KINDS.index(kind)]

    def value(self, dice):
        return self.draw(dice) if self.draw and dice.chance(0.5) else dice.choice(self.samples)


def _boolean(shown):
    return {"true": True, "1": True, "false": False, "0": False}[str(shown)]


def _decimal(shown):
    return Decimal(str(shown))


def _single(shown):
    return struct.unpack("f", struct.pack("f", float(shown)))[0]


def _bytes(shown):
    return shown if isinstance(shown, bytes) else bytes.fromhex(shown.removeprefix("\\x"))


def _instant(shown):
    time = dt.datetime.fromisoformat(shown)
    return time if time.tzinfo else time.replace(tzinfo=dt.UTC)


def _document(shown):
    return json.dumps(json.loads(str(shown)), sort_keys=True)


def integers(bits, *declarations, **options):
    low, high = -(2 ** (bits - 1)), 2 ** (bits - 1) - 1
    edges = (0, 1, -1, 127, 128, -129, 255, 256, low, high, high // 256 + 1, low // 256 - 1)
    samples = tuple(each for each in edges if low <= each <= high)
    return Type(declarations, samples, int, lambda dice: dice.randint(low, high), **options)


def decimals(digits, places, *declarations):
    def scaled(number):
        return Decimal(f"{number}e-{places}")

    def draw(dice):
        return scaled(dice.choice((1, -1)) * dice.randrange(10 ** dice.randint(1, digits)))

    edges = (0, 1, -1, 10**places, -(10**places), 10**digits - 1, 1 - 10**digits)
    return Type(declarations, tuple(map(scaled, edges)), _decimal, draw)


def enum(name, labels):
    spelled = ", ".join("'" + label.replace("'", "''") + "'" for label in labels)
    return Type((name, f"enum({spelled})", None), labels, has_defaults=False, enum=name)


def periods(numbers):
    """Return the type of the column by which a table is partitioned.  Each of the numbers has a partition."""
    samples = tuple(numbers)
    return Type(("integer", "int", None), samples, int, lambda dice: dice.choice(samples))


def _moment(dice):
    fraction = dice.choice((0, 1000 * dice.randrange(1000), dice.randrange(10**6)))
    return dt.datetime(1971, 1, 1) + dt.timedelta(seconds=dice.randrange(2 * 10**9), microseconds=fraction)


def _long_bytes(dice):
    """PostgreSQL stores 2 KB and more outside the row, and the hub stores 128 KiB and more in pieces."""
    return dice.randbytes(dice.weighted({200: 8, 300: 8, 7000: 16, 70_000: 2, 140_000: 1}))


def _words(dice):
    return "".join(dice.choices("abcXYZ 019_%'\"\\,;{}\t\né漢🙂", k=dice.randint(1, 30)))


def _times(read, *texts):
    return tuple(map(read, texts)), read


TEXTS = (
    "", " ", "plain", "Plain", "trailing ", " leading", "it's", 'a "quote"', "back\\slash", "\\N", "\\x00", "NULL",
    "null", "tab\tand\nline\r\n", "100%s %(a)s ?", "größe", "漢字", "🙂", "007", "1.50", "true", "{a,b}", '{"a": 1}',
    "2020-01-02",
)  # fmt: skip
DOCUMENTS = (
    "{}", "[]", "null", "true", "7", '"text"', '""', '[1, null, [2.5, "x"]]', '{"b": 1, "a": {"c": [true, false]}}',
    '{"it\'s": "a \\"quote\\" \\\\ \\n", "größe": "🙂"}', '{"big": 9007199254740993, "small": -0.001}',
)  # fmt: skip
BYTES = (b"", b"\0", b"\0\0a\0", b"'\"\\", b"\xff\xfe", b"text", b"\\x41", bytes(range(32)))
DATES = ("1970-01-01", "1969-12-31", "2024-02-29", "1000-01-01", "9999-12-31")
TIMES = ("00:00:00", "23:59:59.999999", "12:00:00.000001", "01:02:03.5")
DATETIMES = ("1970-01-01 00:00:00", "1969-12-31 23:59:59.999999", "1000-01-01 00:00:00.01", "9999-12-31 23:59:59")
INSTANTS = ("1970-01-01 00:00:01+00:00", "2024-03-31 02:30:00.25+05:30", "2038-01-18 20:00:00.000001-03:00")
UUIDS = tuple(uuid.UUID(int=number * (2**128 - 1) // 11, version=4) for number in range(12))
MOODS = ("sad", "ok", "it's fine")
MOOD_LABELS = "('sad', 'ok', 'it''s fine')"
PRELUDES = {  # what a source needs for the types below
    POSTGRES: [f"CREATE TYPE mood AS ENUM {MOOD_LABELS}", "CREATE DOMAIN quantity AS integer CHECK (VALUE >= 0)"]
}

TAG = Type(("varchar(40)",) * 3, ("",))
ID = Type(("integer", "int", "INTEGER"), (0,), int)
BIG_ID = Type(("bigint", "bigint", "INTEGER"), (0,), int)
AMOUNT = Type(("integer", "int", "INT"), (0, 1, -1), int, lambda dice: dice.randint(-1000, 1000))
NOW = Type(("timestamp(6)", "datetime(6)", "DATETIME"), *_times(dt.datetime.fromisoformat))

# For keys and unique rules.  They have few samples, so that values are used again.
KEY_TYPES = (
    Type(
        ("varchar(30)",) * 3,
        ("a", "A", "b", "", "x/y", "x%2Fy", "it's", "back\\slash", "007", "7", "漢字", "two words", "a:b", "-1"),
        draw=lambda dice: dice.name("k"),
    ),
    Type(("integer", "int", "INT"), (*range(-2, 9), 2**30), int, lambda dice: dice.number()),
    Type(("bigint", "bigint", "BIGINT"), (*range(8), -(2**62), 2**53 + 1), int, lambda dice: -dice.number()),
    Type(("uuid", "uuid", None), UUIDS, uuid.UUID, lambda dice: uuid.UUID(int=dice.getrandbits(128), version=4)),
    Type(
        ("date", "date", "DATE"),
        *_times(dt.date.fromisoformat, *DATES, "2000-01-01", "2000-01-02"),
        lambda dice: _moment(dice).date(),
    ),
    Type(("bytea", "varbinary(40)", "BLOB"), BYTES[1:], _bytes, lambda dice: dice.randbytes(16)),
)

SMALL = integers(16, "smallint", "smallint", "SMALLINT", wider=("integer", "int", None))
INTEGER = integers(32, "integer", "int", "INT", wider=("bigint", "bigint", None))
DECIMAL = decimals(12, 2, "numeric(12, 2)", "decimal(12, 2)", "DECIMAL(12, 2)")
VARCHAR = Type(("varchar(60)",) * 3, TEXTS, draw=_words, wider=("text", "varchar(200)", None))
DATE = Type(("date", "date", "DATE"), *_times(dt.date.fromisoformat, *DATES), lambda dice: _moment(dice).date())
DATETIME = Type(("timestamp", "datetime(6)", "DATETIME"), *_times(dt.datetime.fromisoformat, *DATETIMES), _moment)

VALUE_TYPES = (
    SMALL,
    INTEGER,
    integers(64, "bigint", "bigint", "BIGINT"),
    integers(8, None, "tinyint", None),
    integers(24, None, "mediumint", None),
    Type((None, "int unsigned", None), (0, 2**31, 2**32 - 1), int),
    Type((None, "bigint unsigned", None), (0, 1, 2**63 - 1, 2**63, 2**64 - 1), int, needs_one_kind=True),
    Type((None, "year", None), (1901, 2024, 2155), int),
    Type(("quantity", None, None), (0, 5, 2**31 - 1), int),
    DECIMAL,
    decimals(38, 11, "numeric(38, 11)", "decimal(38, 11)", None),
    Type(
        ("double precision", "double", "REAL"),
        (0.0, 1.0, -1.5, 0.1, 0.1 + 0.2, 1e-7, 1e22, -1e100, 123456789.12345679),
        float,
        lambda dice: dice.randint(-(10**12), 10**12) / 1024,
    ),
    Type(("real", "float", None), (0.0, 0.5, -1.25, 1024.0, 65536.0), _single),
    Type(("boolean", "boolean", "BOOLEAN"), (True, False), _boolean),
    VARCHAR,
    Type(("text", "text", "TEXT"), TEXTS, draw=_words),
    Type(("char(8)", "char(8)", None), ("", "a", " b", "12345678", "é漢"), lambda shown: shown.rstrip(" ")),
    Type((None, "varchar(20) CHARACTER SET latin1", None), ("", "plain", "größe", "€ é")),
    Type(
        ("text", "mediumtext", "TEXT"),
        ("", "short"),
        draw=lambda dice: "é" + base64.b64encode(_long_bytes(dice)).decode(),
        is_long=True,
    ),
    Type(("bytea", "varbinary(40)", "BLOB"), BYTES, _bytes, lambda dice: dice.randbytes(dice.randint(1, 40))),
    Type(("bytea", "longblob", "BLOB"), BYTES, _bytes, _long_bytes, is_long=True),
    Type((None, "binary(4)", None), (b"\0\0\0\0", b"ab\0\0", b"a   ", b"\xff\0\0\1"), _bytes),
    DATE,
    Type(("time", "time(6)", "TIME"), *_times(dt.time.fromisoformat, *TIMES), lambda dice: _moment(dice).time()),
    DATETIME,
    Type(
        ("timestamp(3)", "datetime(3)", None),
        *_times(dt.datetime.fromisoformat, "2001-02-03 04:05:06.007", "2020-12-31 23:59:59.99"),
    ),
    Type(
        ("timestamp(0)", "datetime", None),
        *_times(dt.datetime.fromisoformat, "2001-02-03 04:05:06", "1999-12-31 23:59:59"),
    ),
    Type(
        ("timestamptz", "timestamp(6)", None),
        *_times(_instant, *INSTANTS),
        lambda dice: _moment(dice).replace(tzinfo=dt.UTC),
    ),
    Type(("uuid", "uuid", None), UUIDS, uuid.UUID),
    Type(("jsonb", "json", "JSON"), DOCUMENTS, _document, has_defaults=False),
    Type(("json", "json", "JSON"), DOCUMENTS, _document, has_defaults=False),
    Type(("mood", f"enum{MOOD_LABELS}", None), MOODS),
    Type((None, "set('a', 'b', 'c')", None), ("", "a", "c", "a,c", "a,b,c")),
    Type(("inet", None, None), ("192.0.2.1/24", "2001:db8::1/64"), has_defaults=False),
    Type(("int4range", None, None), ("empty", "[1,5)", "(,0)"), has_defaults=False),
    *(
        Type(declarations, samples, lambda shown: shown, needs_one_kind=True, has_defaults=False)
        for declarations, samples in {
            ("integer[]", None, None): ("{}", "{1,NULL,-3}", "{{1,2},{3,4}}", "[0:1]={5,6}"),
            ("text[]", None, None): ("{}", '{""}', '{a,NULL,"NULL","b,c","d\\"e\\\\",é}'),
            ("interval", None, None): ("0", "-1 day 02:00:00.5", "1 year 2 mons 3 days", "100:00:00", "-00:00:01.5"),
            ("numeric", None, None): ("NaN", "0", "1.500", "-0.00000000000000000000000000000000001", "1e40"),
            ("double precision", None, None): ("NaN", "Infinity", "-Infinity", "5e-324", "1.7976931348623157e308"),
            ("timestamptz", None, None): ("infinity", "-infinity", "0044-03-15 12:00:00+00 BC", "2020-01-01 00:00Z"),
            (None, "time(3)", None): ("-838:59:59", "838:59:59", "-00:00:01.5", "25:00:00.001", "10:00:00"),
            (None, "datetime", None): ("0000-00-00 00:00:00", "2020-05-00 00:00:00", "2020-05-01 01:02:03"),
            (None, "bit(10)", None): (0, 1, 256, 1023),
            (None, None, ""): (0, -7, 1.5, "7", "", b"7", "text"),
        }.items()
    ),
)


def available(types, setup):
    """Return those of the types that the setup can have."""
    usable = (each for each in types if setup.is_one_kind or not each.needs_one_kind)
    usable = (each for each in usable if setup.has_long_values or not each.is_long)
    return [each for each in usable if each.declared(setup.source) is not None]
