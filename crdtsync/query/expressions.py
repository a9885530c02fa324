"""Compiles expressions: resolves their names, works out their types, and writes them as SQL for SQLite."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal
from difflib import get_close_matches

from crdtsync.errors import QueryError
from crdtsync.query import functions, types
from crdtsync.query.decimals import INT_END
from crdtsync.query.operators import INEQUALITIES, Operators, joined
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
)
from crdtsync.query.tables import COLUMNS_MAX
from crdtsync.query.tokens import Token, TokenKind, error_at
from crdtsync.query.types import Kind, Type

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
        self.buffers = 0  # the number of values that SQLite may have to hold at once
        self._parameters, self._lenient = parameters, lenient
        self._size = 0

    @abstractmethod
    def select(self, select: Select, outer: Scope | None) -> tuple[str, Heading]:
        """Compile a query. Its columns are called c0, c1, and so on."""

    def error(self, at: int, problem: str, hint: str | None = None) -> QueryError:
        """Return an error that points at an offset of the query."""
        return error_at(self.text, at, problem, hint)

    def expression(self, node: Expression, scope: Scope) -> Compiled:
        """Compile an expression."""
        compiled = self._compile(node, scope)
        self.spend(node.at, len(compiled.sql) + 100)
        return compiled

    def spend(self, at: int, size: int) -> None:
        """Count work. A short query can repeat an expression very often, through aliases or `between`."""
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
                return Compiled(f"?{node.slot + 1}", self._parameters[node.slot], constant=True)
            case Column():
                return self.column(node, scope)
            case Operation():
                return self._operation(node, scope)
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
                return Compiled(f"({sql})", heading[0][1])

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
        return self.operators.cast(self.expression(node.operand, scope), node.type, node.scale)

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
            if (aliased := each.aliases.get(node.name.lower())) is not None:
                return self.expression(aliased, replace(each, aliases={}))
        return self._missing(node, scope)

    def _only(self, node: Column, found: list[Compiled]) -> Compiled | None:
        if len(found) > 1:
            raise self.error(node.at, f"Several columns are called {node.name!r}", "Write it as table.column.")
        return found[0] if found else None

    def _missing(self, node: Column, scope: Scope) -> Compiled:
        tables = [each for each in scope.candidates(node) if each.records]
        for table in tables:
            if not table.complete:
                raise self.too_many_fields(node.at, table.records)
        if tables and (node.quoted or self._lenient or any(table.empty for table in tables)):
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

    def _operation(self, node: Operation, scope: Scope) -> Compiled:
        operator, operators = node.operator, self.operators
        operands = [self.expression(each, scope) for each in node.operands]
        if operator == "row":
            row_type = types.union(each.type for each in operands)
            return Compiled(f"({joined(operators.alike(operands))})", row_type, is_row=True)
        if operators.wide and operator in INEQUALITIES and operands[0].is_row and operands[0].type.is_decimal:
            raise self.error(node.at, "Lists cannot be ordered by decimals of over 15 digits", "Compare each part.")
        if operator == "case":
            return self._case(operands)
        if operator == "in":
            if isinstance(last := node.operands[-1], Subquery) and last.role == "in":
                return operators.among_rows(*operands)
            return operators.among(operands[0], operands[1:])
        if operator in ("like", "glob"):
            text, pattern, *escape = map(operators.as_text, operands)
            return Compiled(f"({text} {operator} {' escape '.join([pattern, *escape])})", types.BOOL)
        self.buffers += operator in ("||", "->", "->>")
        return operators.unary(operator, *operands) if len(operands) == 1 else operators.binary(operator, *operands)

    def _case(self, operands: list[Compiled]) -> Compiled:
        *results, default = self.operators.alike([*operands[1::2], operands[-1]])
        tests = map(self.operators.as_float, operands[:-1:2])
        branches = " ".join(f"when {test} then {result.sql}" for test, result in zip(tests, results, strict=True))
        result_type = types.union(each.type for each in (*results, default))
        return Compiled(f"(case {branches} else {default.sql} end)", result_type)

    def _call(self, node: Call, scope: Scope) -> Compiled:
        if node.name not in functions.NAMES:
            close = get_close_matches(node.name, functions.NAMES, 1)
            hint = f"Did you mean {close[0]}()?" if close else None
            raise self.error(node.at, f"There is no function {node.name}()", hint)
        self.calls.setdefault(node.name, node.at)
        self.buffers += 1
        arguments = [self.expression(each, scope) for each in node.arguments]
        if node.name in functions.EXACT and arguments and arguments[0].type.is_decimal:
            allowed = {"round": (1, 2), "mod": (2,)}.get(node.name, (1,))
            if len(arguments) not in allowed:
                raise self.error(node.at, f"Wrong number of arguments to function {node.name}()")
        suffix = "" if node.filter is None else f" filter (where {self.condition(node.filter, scope)})"
        if node.window is not None:
            suffix += f" over ({self._window(node.window, scope)})"
        return self.operators.call(node.name, arguments, "distinct " if node.distinct else "", suffix)

    def _window(self, window: Window, scope: Scope) -> str:
        partition, order, frame, unused = window.partition, window.order, window.frame, dict(scope.windows)
        while window.base is not None:
            if window.base not in unused:
                raise self.error(window.at, f"There is no window {window.base!r}")
            window = unused.pop(window.base)
            partition, order, frame = partition or window.partition, order or window.order, frame or window.frame
        clauses = []
        if partition:
            clauses.append("partition by " + joined([self.expression(each, scope) for each in partition]))
        if order:
            keys = [self.expression(each.expression, scope) for each in order]
            has_distance = frame[:1] == ["range"] and not all(isinstance(each, str) for each in frame)
            if has_distance and Kind.DECIMAL in keys[0].type.kinds:
                raise self.error(window.at, "A range of decimals would not be exact", "Order by cast(... as real).")
            terms = (f"{self.operators.sortable(key)} {each.direction}" for key, each in zip(keys, order, strict=True))
            clauses.append("order by " + ", ".join(terms))
        clauses += [each if isinstance(each, str) else self.expression(each, scope).sql for each in frame]
        return " ".join(clauses)
