"""What a query may do with personal data, of which the index has only `values.MASK`.

It may show the mask, also as part of a text, and ask whether there is a value. Comparing, sorting, grouping or
measuring masks would give wrong answers, so it is refused.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.query import functions
from crdtsync.query.scopes import Compiled, Scope
from crdtsync.query.syntax import Call, Expression, Literal, Operation
from crdtsync.query.types import Kind, Type

PROBLEM = "This is personal data, which is encrypted, so a query cannot compare, sort, group or calculate with it"
HINT = "A query can show it as ***, count it, and test it with `is null`. Use another column, such as the key."
# Their results show their arguments.
SHOWING = frozenset((
    "coalesce", "ifnull", "first_value", "last_value", "lag", "lead", "lower", "upper", "trim", "ltrim", "rtrim",
    "concat", "concat_ws", "format", "printf", "group_concat", "string_agg", "min", "max", *functions.BUILDING_JSON,
))  # fmt: skip


def is_masked(of: Type) -> bool:
    """Return whether values of this type may be masks, or contain them."""
    return Kind.MASKED in of.kinds


def masked(value: Compiled) -> Compiled:
    """Return a value that is known to show a mask."""
    return value._replace(type=Type(value.type.kinds | Kind.MASKED, value.type.scale))


def unmasked(value: Compiled) -> Compiled:
    """Return a value as the ordinary text that SQLite sees."""
    return value._replace(type=Type(value.type.kinds & ~Kind.MASKED, value.type.scale))


def only_tests_presence(node: Operation | Call) -> bool:
    """Return whether the result depends only on which operands are null."""
    if isinstance(node, Call):
        return node.name == "count" and not node.distinct
    return node.operator in ("is", "is not") and any(map(_is_null, node.operands))


def only_shows(node: Operation | Call, position: int) -> bool:
    """Return whether an operand can become a part of the result, and decides nothing."""
    if isinstance(node, Call):
        return position > 0 if node.name == "iif" else node.name in SHOWING and not node.distinct
    if node.operator in ("case", "case of"):
        position_of_result = position - 1 if node.operator == "case of" else position
        return position == len(node.operands) - 1 or (position > 0 and position_of_result % 2 == 1)
    return node.operator == "||"


def tells_rows_apart(terms: Sequence[Compiled], scope: Scope) -> bool:
    """Return whether grouping by these terms needs no personal data: each such column comes with its table's key."""
    listed = {term.sql for term in terms}
    keyed = [relation for relation in scope.relations if any(key <= listed for key in relation.unique_keys)]
    determined = {value.sql for relation in keyed for _, value in relation.columns}
    return all(term.sql in determined for term in terms if is_masked(term.type))


def _is_null(node: Expression) -> bool:
    return isinstance(node, Literal) and node.token.syntax == "null"
