"""Compiles expressions: resolves their names, works out their types, and writes them as SQL for SQLite."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal

from crdtsync.errors import QueryError
from crdtsync.query import functions, personal, types
from crdtsync.query.decimals import INT_END
from crdtsync.query.expression_parser import LIST_PARAMETER
from crdtsync.query.operators import INEQUALITIES, Operators, joined, row
from crdtsync.query.scopes import Compiled, Scope, named
from crdtsync.query.syntax import (
    Call,
    Cast,
    Collate,
    Column,
    Expression,
    Literal,
    Operation,
    Parameter,
    Select,
    Subquery,
    Window,
    mentions,
    nodes_in,
)
from crdtsync.query.tables import COLUMNS_MAX
from crdtsync.query.tokens import Token, TokenKind, error_at
from crdtsync.query.types import Kind, Type
from crdtsync.support.placeholders import placeholder

SIZE_MAX = 20_000_000  # characters of SQL written for all expressions, including those that are part of another
NULL = Compiled("null", types.NULL)
KEYWORDS = {"null": types.NULL, "true": types.BOOL, "false": types.BOOL}
Heading = list[tuple[str, Type]]  # the names and types of a query's columns


class ExpressionCompiler(ABC):
    """The expressions of one query. The methods that compile raise QueryError."""

    def __init__(self, text: str, parameters: Sequence[Type], wide: bool, lenient: bool) -> None:
        """With `lenient`, a field that no record has is null and no error."""
        self.text = text
        self.operators = Operators(wide, len(parameters))
        self.calls: dict[str, int] = {}  # where each function is first called
        self.names: dict[str, str] = {}  # what the names in the generated SQL stand for
        self.buffers = 0  # the number of values that SQLite may have to hold at once
        self._parameters, self._lenient = parameters, lenient
        self._size = 0
        self.missing_fields = 0  # how often one has been compiled as null

    @abstractmethod
    def select(self, select: Select, outer: Scope | None) -> tuple[str, Heading]:
        """Compile a query. Its columns are called c0, c1, and so on."""

    def error(self, at: int, problem: str, hint: str | None = None) -> QueryError:
        """Return an error that points at an offset of the query."""
        return error_at(self.text, at, problem, hint)

    def expression(self, node: Expression, scope: Scope) -> Compiled:
        """Compile an expression whose value matters, so that it cannot be personal data."""
        compiled = self.shown(node, scope)
        self.check_clear(node.at, compiled.type)
        return compiled

    def check_clear(self, at: int, of: Type) -> None:
        """Refuse personal data."""
        if personal.is_masked(of):
            raise self.error(at, personal.PROBLEM, personal.HINT)

    def check_distinct(self, at: int, terms: list[Compiled], scope: Scope) -> None:
        """Refuse to tell rows apart by personal data."""
        if any(personal.is_masked(term.type) for term in terms) and not personal.tells_rows_apart(terms, scope):
            raise self.error(at, personal.PROBLEM, personal.HINT)

    def shown(self, node: Expression, scope: Scope) -> Compiled:
        """Compile an expression that may be personal data."""
        compiled = self._compile(node, scope)
        self.spend(node.at, len(compiled.sql) + 100)
        return compiled

    def spend(self, at: int, size: int) -> None:
        """Count work. A short query can repeat an expression very often, such as through aliases."""
        self._size += size
        if self._size > SIZE_MAX:
            raise self.error(at, "The query is too complex", "Simplify it.")

    def condition(self, node: Expression, scope: Scope) -> str:
        """Compile an expression that is tested for truth."""
        return self.operators.as_float(self.expression(node, scope))

    def _compile(self, node: Expression, scope: Scope) -> Compiled:
        match node:
            case Literal():
                return self._literal(node.token)
            case Parameter():
                return Compiled(placeholder(node.slot), self._parameters[node.slot], constant=True)
            case Column():
                return self.column(node, scope)
            case Operation(operator="+" | "-", operands=[_, _]):
                return self._sum(node, scope)
            case Operation():
                operands, shows = self._operands(node, node.operands, scope)
                result = self._operation(node, operands, scope)
                return personal.masked(result, shows) if shows else result
            case Call():
                return self._call(node, scope)
            case Cast():
                return self._cast(node, scope)
            case Collate():
                if node.collation not in functions.COLLATIONS:
                    raise self.error(node.at, "There is no such collation", "Use binary, nocase or rtrim.")
                operand = self.expression(node.operand, scope)
                return Compiled(f"({operand.sql} collate {node.collation})", operand.type)
            case Subquery():
                sql, heading = self.select(node.select, scope)
                if node.role == "exists":
                    return Compiled(f"(exists ({sql}))", types.BOOL)
                columns = tuple(Compiled(f"c{at}", its_type) for at, (_, its_type) in enumerate(heading))
                result = Compiled(f"({sql})", heading[0][1], parts=columns if node.role == "in" else ())
                if any(personal.is_masked(each.type) for each in columns):
                    return personal.masked(result, tuple(personal.inputs(result, scope.relations)))
                return result

    def _literal(self, token: Token) -> Compiled:
        if token.kind is TokenKind.WORD:
            return Compiled(token.syntax, KEYWORDS.get(token.syntax, types.TEXT))
        if token.kind is not TokenKind.NUMBER:
            return Compiled(token.text, types.TEXT if token.kind is TokenKind.STRING else types.BYTES, constant=True)
        if token.text[:2].lower() == "0x":
            return Compiled(str(int(token.text, 16)), types.INT, constant=True)
        number = Decimal(token.text)
        if token.text.isdigit() and number < INT_END:
            return Compiled(str(number), types.INT, constant=True)
        return self.operators.number(number)

    def _cast(self, node: Cast, scope: Scope) -> Compiled:
        if node.type not in functions.CASTS and node.type not in functions.DECIMAL_CASTS:
            hint = "Cast to integer, real, decimal, text or blob. For dates, use date() and datetime()."
            raise self.error(node.at, f"There is no type {node.type!r}", hint)
        self.buffers += 1
        is_text = functions.CASTS.get(node.type) == functions.CASTS["text"]
        operand = self.shown(node.operand, scope) if is_text else self.expression(node.operand, scope)
        result = self.operators.cast(operand, node.type, node.scale)
        return personal.masked(result, personal.shown_by(operand)) if personal.is_masked(operand.type) else result

    # -- names

    def column(self, node: Column, scope: Scope) -> Compiled:
        """Resolve the name of a column."""
        if node.table is not None:
            relation = scope.relation(node.table)
            if relation is None:
                raise self.error(node.at, f"The query has no table {node.table!r}", "A table with an alias goes by it.")
            return self._only(node, named(relation.columns, node.name)) or self._missing(node, scope)
        for each in scope.chain():
            if (found := self._only(node, named(each.columns, node.name))) is not None:
                return found
            if node.name.lower() in each.aliases:
                return self._aliased(node, each)
        return self._missing(node, scope)

    def stored_column(self, node: Column, scope: Scope) -> Compiled | None:
        """Resolve a name without a table as if no column were taken from `_key`. Returns None if there is none.

        It passes such a column for an outer query's only where it meets `_key`, as in `where _key = artist_id`.
        """
        for each in scope.chain():
            if (found := self._only(node, named(each.stored_columns(), node.name))) is not None:
                return found
            if (aliased := each.aliases.get(node.name.lower())) is not None:
                return None if mentions(aliased, node.name) else self._aliased(node, each)
            if named(each.columns, node.name) and not scope.is_about_key:
                break
        return None

    def _aliased(self, node: Column, scope: Scope) -> Compiled:
        """Resolve a name that an output has. It may also mean a missing field, as in `sum(total) as total`."""
        aliased = scope.aliases[node.name.lower()]
        inside = list(nodes_in(aliased)) if scope.before_grouping else []
        is_grouped = any(functions.is_aggregate(each) or (isinstance(each, Call) and each.window) for each in inside)
        is_field = scope.before_grouping and mentions(aliased, node.name)
        if (is_grouped or is_field) and self._may_be_missing(node, scope):
            return self._missing(node, scope)
        if is_grouped:
            hint = "Test an aggregate in `having`, and a window function in a query around this one."
            raise self.error(node.at, f"{node.name} is calculated from several rows, so it is not known here", hint)
        return self.shown(aliased, replace(scope, aliases={}))

    def _only(self, node: Column, found: list[Compiled]) -> Compiled | None:
        if len(found) > 1:
            raise self.error(node.at, f"Several columns are called {node.name!r}", "Write it as table.column.")
        return found[0] if found else None

    def _may_be_missing(self, node: Column, scope: Scope) -> bool:
        return any(node.quoted or self._lenient or table.empty for table in scope.tables(node))

    def _missing(self, node: Column, scope: Scope) -> Compiled:
        tables = scope.tables(node)
        for table in tables:
            if not table.complete:
                raise self.too_many_fields(node.at, table.records)
        if self._may_be_missing(node, scope):
            self.missing_fields += 1
            return NULL
        problem = f"There is no column {node.name!r}"
        if tables:
            problem = f"No record of {' or '.join(table.records for table in tables)} has the field {node.name!r}"
        raise self.error(node.at, problem, scope.advice(node))

    def too_many_fields(self, at: int, table: str) -> QueryError:
        """Return the error for a table that has no column for some of its fields."""
        problem = f"The records of {table} have more than {COLUMNS_MAX:,} different fields, so some are not columns"
        return self.error(at, problem, "Keep entries with arbitrary names in a nested map, and use json_each().")

    # -- operators and calls

    def _operands(
        self, node: Operation | Call, nodes: list[Expression], scope: Scope
    ) -> tuple[list[Compiled], tuple[str, ...]]:
        """Compile operands or arguments. Also return the SQL of the personal data that the result shows."""
        operands = [self.shown(each, scope) for each in nodes]
        shows: tuple[str, ...] = ()
        for position, operand in enumerate(operands):
            if personal.is_masked(operand.type):
                if personal.only_shows(node, position):
                    shows += personal.shown_by(operand)
                elif not personal.only_tests_presence(node):
                    self.check_clear(nodes[position].at, operand.type)
                operands[position] = personal.unmasked(operand)
        return operands, shows

    def _sum(self, node: Expression, scope: Scope) -> Compiled:
        """Compile `a + b - c` in a loop, since it may have a term for each column of a wide table."""
        nodes, signs = [], []
        while isinstance(node, Operation) and node.operator in ("+", "-") and len(node.operands) == 2:
            nodes.append(node.operands[1])
            signs.append(node.operator)
            node = node.operands[0]
        return self.operators.sum_of([self.expression(each, scope) for each in (node, *nodes[::-1])], signs[::-1])

    def _operation(self, node: Operation, operands: list[Compiled], scope: Scope) -> Compiled:
        operator, operators = node.operator, self.operators
        if operator == "row":
            return row(operators.alike(operands))
        if operator in ("=", "!=", "in", "like", "glob"):
            self._check_comparison(node, operands, scope)
        is_ordered = operator in INEQUALITIES or operator == "between"
        if operators.wide and is_ordered and operands[0].parts and operands[0].type.is_decimal:
            raise self.error(node.at, "Lists cannot be ordered by decimals of over 15 digits", "Compare each part.")
        if operator == "case":
            return operators.case(None, operands)
        if operator == "case of":
            return operators.case(operands[0], operands[1:])
        if operator == "between":
            return operators.between(*operands)
        if operator == "in":
            if isinstance(last := node.operands[-1], Subquery) and last.role == "in":
                return operators.among_rows(*operands)
            return operators.among(operands[0], operands[1:])
        if operator in ("like", "glob"):
            text, pattern, *escape = map(operators.as_text, operands)
            return Compiled(f"({text} {operator} {' escape '.join([pattern, *escape])})", types.BOOL)
        self.buffers += operator in ("||", "->", "->>")
        return operators.unary(operator, *operands) if len(operands) == 1 else operators.binary(operator, *operands)

    def _check_comparison(self, node: Operation, operands: list[Compiled], scope: Scope) -> None:
        """Refuse two common mistakes that would find nothing: `name = "Mug"`, and `name in (?)` with a list."""
        value = operands[0]
        if value.constant or value.type == types.NULL or self._lenient:
            return
        for item, compiled in zip(node.operands[1:], operands[1:], strict=True):
            if compiled is NULL and isinstance(item, Column) and _must_be_text(item, scope):
                hint = f'Text goes in single quotes. For a field that may be missing, write table."{item.name}".'
                raise self.error(item.at, f"No record has the field {item.name!r}", hint)
            is_list = isinstance(item, Parameter) and Kind.JSON in compiled.type.kinds
            if node.operator == "in" and is_list and Kind.JSON not in value.type.kinds:
                raise self.error(item.at, "This parameter stands for one value, but holds several", LIST_PARAMETER)

    def _call(self, node: Call, scope: Scope) -> Compiled:
        if node.name not in functions.NAMES:
            raise self.error(node.at, f"There is no function {node.name}()", functions.advice(node.name))
        self.calls.setdefault(node.name, node.at)
        if node.name in functions.JSON_AGGREGATES and "group_concat" not in self.calls:
            self.names["group_concat"] = node.name  # which does its work
        self.buffers += 1
        is_aggregate, missing_before = functions.is_aggregate(node) and node.window is None, self.missing_fields
        inner = replace(scope, before_grouping=True) if is_aggregate else scope
        arguments, shows = self._operands(node, node.arguments, inner)
        if node.name in functions.EXACT and arguments and arguments[0].type.is_decimal:
            allowed = {"round": (1, 2), "mod": (2,)}.get(node.name, (1,))
            if len(arguments) not in allowed:
                raise self.error(node.at, f"Wrong number of arguments to function {node.name}()")
        tests = [] if node.filter is None else [self.condition(node.filter, inner)]
        if is_aggregate:
            tests += _anchors(scope, self.missing_fields > missing_before)
        suffix = f" filter (where {' and '.join(tests)})" if tests else ""
        if node.window is not None:
            suffix += f" over ({self._window(node.window, scope)})"
        result = self.operators.call(node.name, arguments, "distinct " if node.distinct else "", suffix)
        if not shows:
            return result
        return personal.masked(result, () if is_aggregate or node.window else shows)  # those show other rows' data

    def _window(self, window: Window, scope: Scope) -> str:
        partition, order, frame, unused = window.partition, window.order, window.frame, dict(scope.windows)
        while window.base is not None:
            if window.base not in unused:
                raise self.error(window.at, f"There is no window {window.base!r}")
            window = unused.pop(window.base)
            partition, order, frame = partition or window.partition, order or window.order, frame or window.frame
        clauses = []
        if partition:
            parts = [self.shown(each, scope) for each in partition]
            self.check_distinct(partition[0].at, parts, scope)
            clauses.append("partition by " + joined(parts))
        if order:
            keys = [self.expression(each.expression, scope) for each in order]
            has_distance = frame[:1] == ["range"] and not all(isinstance(each, str) for each in frame)
            if has_distance and Kind.DECIMAL in keys[0].type.kinds:
                raise self.error(window.at, "A range of decimals would not be exact", "Order by cast(... as real).")
            terms = (f"{self.operators.sortable(key)} {each.direction}" for key, each in zip(keys, order, strict=True))
            clauses.append("order by " + ", ".join(terms))
        clauses += [each if isinstance(each, str) else self.expression(each, scope).sql for each in frame]
        return " ".join(clauses)


def _must_be_text(missing: Column, scope: Scope) -> bool:
    """Return whether a missing field is more likely text in the wrong quotes."""
    return missing.table is None and not any(table.empty for table in scope.tables(missing))


def _anchors(scope: Scope, has_missing_field: bool) -> list[str]:
    """Return a condition that is always true and keeps an aggregate in its subquery, if it needs one.

    SQLite gives an aggregate that names only columns of an outer query to that query, which then returns one row. That
    must not happen only because the subquery's own tables lack a field, or are empty.
    """
    if scope.outer is None or scope.before_grouping or not scope.relations:
        return []
    if not has_missing_field and not any(table.empty for each in scope.relations for table in each.tables):
        return []
    _, column = scope.relations[0].columns[0]
    return [f"{column.sql} is {column.sql}"]
