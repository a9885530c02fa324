"""The changes of type that a migration can make."""

from collections.abc import Callable
from typing import NamedTuple

from tests.hub.randomised.column_types import DATE, DATETIME, DECIMAL, INTEGER, SMALL, VARCHAR, Type, decimals, integers


class Retyping(NamedTuple):
    """`formula` gives a column's new value, with {} for the old one.

    PostgreSQL and SQLite can apply it while they change the type, so that the log shows no changed row.  Otherwise an
    UPDATE does, before the change or after it.
    """

    old: Type
    new: Type
    formula: str = ""
    is_update_first: bool = True
    is_lost: Callable | None = None  # says whether the new type cannot hold a value
    is_one_type_in_sqlite: bool = False  # it ignores their sizes, so its copies have the widest type for both


LONG_TEXT = Type(("text", "varchar(200)", "TEXT"), ("", "a long text " * 15 + "é", "x" * 61))
SHORT_TEXT = Type(("varchar(8)",) * 3, ("", "a", "it's", "12345678", "漢字 größe"))
WHOLE = decimals(12, 0, "numeric(12, 0)", "decimal(12, 0)", "DECIMAL(12, 0)")
ROUNDED = "CASE WHEN abs({0}) < 9999999999 THEN round({0}) ELSE 0 END"  # the old type has to hold the result too
ROUNDING = Retyping(DECIMAL, WHOLE, ROUNDED, is_lost=lambda value: value % 1)  # MariaDB rounds by itself too

WIDER = (
    Retyping(SMALL, INTEGER),
    Retyping(INTEGER, integers(64, "bigint", "bigint", "BIGINT")),
    Retyping(VARCHAR, LONG_TEXT),
    Retyping(DECIMAL, decimals(15, 4, "numeric(15, 4)", "decimal(15, 4)", "DECIMAL(15, 4)")),
)
NARROWER = (
    Retyping(
        INTEGER,
        SMALL,
        "CASE WHEN {0} BETWEEN -32768 AND 32767 THEN {0} ELSE 0 END",
        is_lost=lambda n: n >> 15 not in (0, -1),
        is_one_type_in_sqlite=True,
    ),
    Retyping(VARCHAR, SHORT_TEXT, "substr({}, 1, 8)", is_lost=lambda text: len(text) > 8, is_one_type_in_sqlite=True),
    ROUNDING,
)
CONVERTED = (
    Retyping(INTEGER, VARCHAR),
    Retyping(VARCHAR, INTEGER, "length({})", is_lost=lambda text: not text.strip().lstrip("-").isdigit()),
    Retyping(INTEGER, DECIMAL, "{} / 100.0", is_update_first=False),  # from cents
    Retyping(SMALL, SMALL, "-1 - {}"),
    Retyping(DATE, DATETIME),
)
OLD_TYPES = tuple(dict.fromkeys(each.old for each in (*WIDER, *NARROWER, *CONVERTED)))
