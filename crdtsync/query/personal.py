"""What a query may do with personal data, of which the index has only `values.MASK`.

It may show the mask, also as part of a text, and ask whether there is a value. Comparing, sorting, grouping or
measuring masks would give wrong answers, so it is refused.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from crdtsync.query import functions
from crdtsync.query.scopes import Compiled, Dependency, Relation, Scope
from crdtsync.query.syntax import Call, Expression, Literal, Operation
from crdtsync.query.types import Kind, Type

PROBLEM = "This is personal data, which is encrypted, so a query cannot compare, sort, group or calculate with it"
HINT = "A query can show it as ***, count it, and test it with `is null`. To group or sort, put its table's key first."
COLUMN = re.compile(r"\b(s\d+)\.\w+")  # in generated SQL, with the alias of its relation
# Their results show their arguments.
SHOWING = frozenset((
    "coalesce", "ifnull", "first_value", "last_value", "lag", "lead", "lower", "upper", "trim", "ltrim", "rtrim",
    "concat", "concat_ws", "format", "printf", "group_concat", "string_agg", "min", "max", *functions.BUILDING_JSON,
))  # fmt: skip


def is_masked(of: Type) -> bool:
    """Return whether values of this type may be masks, or contain them."""
    return Kind.MASKED in of.kinds


def masked(value: Compiled, shows: tuple[str, ...] = ()) -> Compiled:
    """Return a value that is known to show a mask: that of the columns in `shows`, or else of unknown ones."""
    return value._replace(type=Type(value.type.kinds | Kind.MASKED, value.type.scale), shows=shows)


def shown_by(value: Compiled) -> tuple[str, ...]:
    """Return the SQL of the personal data that a masked value is made of."""
    return value.shows or (value.sql,)


def unmasked(value: Compiled) -> Compiled:
    """Return a value as the ordinary text that SQLite sees."""
    return value._replace(type=Type(value.type.kinds & ~Kind.MASKED, value.type.scale), shows=())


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


def note_equality(
    left: Compiled, right: Compiled, scope: Scope, join: str = "", joined: Relation | None = None
) -> None:
    """Take note of `left = right` in `where`, or in the condition that joins a relation."""
    if join.startswith(("right", "full")):
        return
    # A left join keeps the rows that fail its condition, so that says nothing about the earlier tables.
    only = None
    if joined and join.startswith("left"):
        only = {value.sql for _, value in joined.columns}.union(*(each.given for each in joined.dependencies))
    relations = [*scope.relations, joined] if joined else scope.relations
    for given, following in ((left, right), (right, left)):
        if only is None or following.sql in only:
            scope.equalities += [Dependency(each, {following.sql}) for each in ({given.sql}, inputs(given, relations))]


def note_grouping(terms: Sequence[Compiled], outputs: Sequence[Compiled], scope: Scope) -> None:
    """Take note that each group becomes one row."""
    given = {term.sql for term in terms if not is_masked(term.type)}
    scope.equalities.append(Dependency(given, {sql for output in outputs for sql in shown_by(output)}))


def inputs(value: Compiled, relations: Sequence[Relation]) -> set[str]:
    """Return the columns of these relations that a row's value is calculated from. An outer query's are constant."""
    if "random" in value.sql:
        return {value.sql}
    aliases = {alias for relation in relations for alias in COLUMN.findall(relation.columns[0][1].sql)}
    return {found[0] for found in COLUMN.finditer(value.sql) if found[1] in aliases}


def tells_rows_apart(terms: Sequence[Compiled], scope: Scope) -> bool:
    """Return whether grouping by these terms needs no personal data: the others determine the record that has it."""
    known = _following({term.sql for term in terms if not is_masked(term.type)}, scope)
    return all(known.issuperset(shown_by(term)) for term in terms if is_masked(term.type))


def of_subquery(outputs: Sequence[Compiled], scope: Scope) -> list[Dependency]:
    """Return all dependencies in a subquery, whose own columns are called c0, c1, and so on."""
    found = _dependencies(scope)
    for at, output in enumerate(outputs):
        found += [Dependency({f"c{at}"}, {output.sql}), Dependency(set(shown_by(output)), {f"c{at}"})]
    return found


def under_alias(dependencies: Sequence[Dependency], alias: str) -> list[Dependency]:
    """Return a subquery's dependencies for one use of it."""
    return [Dependency(*({f"{alias}.{sql}" for sql in side} for side in each)) for each in dependencies]


def _dependencies(scope: Scope) -> list[Dependency]:
    return [*scope.equalities, *(each for relation in scope.relations for each in relation.dependencies)]


def _following(given: set[str], scope: Scope) -> set[str]:
    """Return these columns, and all that they determine."""
    known, waiting = set(given), _dependencies(scope)
    while met := [each for each in waiting if each.given <= known]:
        waiting = [each for each in waiting if not each.given <= known]
        known.update(*(each.following for each in met))
    return known


def _is_null(node: Expression) -> bool:
    return isinstance(node, Literal) and node.token.syntax == "null"
