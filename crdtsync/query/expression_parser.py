"""Parses the expressions of SQLite's dialect, with its operator precedence."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TypeVar

from crdtsync.errors import QueryError
from crdtsync.query.syntax import (
    Call,
    Cast,
    Collate,
    Column,
    Expression,
    Literal,
    Operation,
    Ordering,
    Parameter,
    Select,
    Subquery,
    Window,
)
from crdtsync.query.tokens import Token, TokenKind, error_at, tokenize

T = TypeVar("T")

# Words that are a name only in quotes. A table may be called `order` or `group` all the same.
RESERVED = frozenset((
    "all", "and", "as", "between", "case", "collate", "cross", "distinct", "else", "escape", "except", "exists",
    "from", "full", "group", "having", "in", "inner", "intersect", "is", "isnull", "join", "left", "limit", "natural",
    "not", "notnull", "null", "on", "or", "order", "right", "select", "then", "union", "using", "values", "when",
    "where", "window",
))  # fmt: skip
CONSTANTS = frozenset(("null", "true", "false", "current_date", "current_time", "current_timestamp"))
FRAME_WORDS = frozenset((
    "rows", "range", "groups", "between", "and", "unbounded", "preceding", "following", "current", "row", "exclude",
    "no", "others", "group", "ties",
))  # fmt: skip
NOT, EQUALITY, UNARY = 3, 4, 11
PRECEDENCE = {
    operator: level
    for level, operators in {
        1: "or",
        2: "and",
        EQUALITY: "= == != <> is in like glob between isnull notnull not",
        5: "< <= > >=",
        6: "& | << >>",
        7: "+ -",
        8: "* / %",
        9: "|| -> ->>",
        10: "collate",
    }.items()
    for operator in operators.split()
}
ASSOCIATIVE = ("and", "or", "||")
CHAIN_MAX = 8  # operands that are joined from the left. SQLite takes fewer than 100 nested parentheses
SYNONYMS = {"==": "=", "<>": "!="}
LIST_PARAMETER = "For a list in one parameter, write: in (select value from json_each(?))."


class ExpressionParser(ABC):
    """A position in the tokens of one query. The methods that parse raise QueryError."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.tokens = tokenize(text)
        self.position = 0
        self.parameters: dict[int | str, int] = {}
        self.names: set[str] = set()  # of columns, in lower case
        self._slots: dict[int | str, int] = {}
        self._next_index = 0

    @abstractmethod
    def select(self) -> Select:
        """Parse a query or subquery."""

    # -- tokens

    @property
    def token(self) -> Token:
        """The next token."""
        return self.tokens[self.position]

    def peek(self, ahead: int) -> str:
        """Return the keyword or symbol that is `ahead` tokens after the next one."""
        return self.tokens[min(self.position + ahead, len(self.tokens) - 1)].syntax

    def take(self) -> Token:
        """Consume the next token."""
        self.position += 1
        return self.tokens[self.position - 1]

    def accept(self, *choices: str) -> str:
        """Consume and return the first of these phrases that comes next, or return ""."""
        for choice in choices:
            words = choice.split()
            if all(self.peek(ahead) == word for ahead, word in enumerate(words)):
                self.position += len(words)
                return choice
        return ""

    def expect(self, phrase: str) -> None:
        """Consume a phrase that must come next."""
        if not self.accept(phrase):
            raise self.error(f"Expected `{phrase}`")

    def error(self, problem: str, hint: str | None = None) -> QueryError:
        """Return an error that points at the next token."""
        return error_at(self.text, self.token.at, problem, hint)

    def at_name(self) -> bool:
        """Return whether a name comes next."""
        token = self.token
        return token.kind is TokenKind.QUOTED or (token.kind is TokenKind.WORD and token.syntax not in RESERVED)

    def name(self) -> str:
        """Parse a name where nothing else can stand, so that a reserved word is one too."""
        if self.token.kind not in (TokenKind.WORD, TokenKind.QUOTED):
            raise self.error("Expected a name")
        return self.take().unquoted

    def at_select(self) -> bool:
        """Return whether a subquery comes next."""
        return self.token.syntax in ("select", "with", "values")

    def separated(self, parse: Callable[[], T]) -> list[T]:
        """Parse one or more items with commas between them."""
        items = [parse()]
        while self.accept(","):
            items.append(parse())
        return items

    def enclosed(self, parse: Callable[[], T]) -> list[T]:
        """Parse one or more items in parentheses."""
        self.expect("(")
        items = self.separated(parse)
        self.expect(")")
        return items

    # -- operators

    def expression(self, above: int = 0) -> Expression:
        """Parse an expression whose operators bind more tightly than the level `above`."""
        left = self._prefixed()
        while (level := PRECEDENCE.get(self.token.syntax, 0)) > above:
            at = self.token.at
            if level == EQUALITY:
                left = self._test(at, left)
            elif self.accept("collate"):
                left = Collate(at, left, self.name().lower())
            elif self.token.syntax in ASSOCIATIVE:
                left = self._chain(left, level)
            else:
                left = Operation(at, self.take().syntax, [left, self.expression(level)])
        return left

    def _chain(self, first: Expression, level: int) -> Expression:
        """Parse the repetitions of an associative operator. Many become a balanced tree, which is never deep."""
        operator, operands, places = self.token.syntax, [first], []
        while self.token.syntax == operator:
            places.append(self.take().at)
            operands.append(self.expression(level))

        def tree(start: int, end: int) -> Expression:
            if end - start == 1:
                return operands[start]
            middle = end - 1 if len(operands) <= CHAIN_MAX else (start + end) // 2
            return Operation(places[middle - 1], operator, [tree(start, middle), tree(middle, end)])

        return tree(0, len(operands))

    def _prefixed(self) -> Expression:
        at = self.token.at
        if self.accept("not"):
            return Operation(at, "not", [self.expression(NOT)])
        if operator := self.accept("-", "+", "~"):
            return Operation(at, operator, [self.expression(UNARY)])
        return self._primary()

    def _test(self, at: int, left: Expression) -> Expression:
        """Parse an operator of the level of `=`, and its other operands."""
        if operator := self.accept("isnull", "notnull", "not null"):
            null = Literal(at, Token(TokenKind.WORD, "null", at))
            return Operation(at, "is" if operator == "isnull" else "is not", [left, null])
        if self.accept("is distinct from"):
            return Operation(at, "is not", [left, self.expression(EQUALITY)])
        if self.accept("is not distinct from"):
            return Operation(at, "is", [left, self.expression(EQUALITY)])
        if operator := self.accept("is not", "is", "=", "==", "!=", "<>"):
            return Operation(at, SYNONYMS.get(operator, operator), [left, self.expression(EQUALITY)])
        if self.accept("not"):
            return Operation(at, "not", [self._negatable_test(at, left)])
        return self._negatable_test(at, left)

    def _negatable_test(self, at: int, left: Expression) -> Expression:
        if self.accept("between"):
            low = self.expression(EQUALITY)
            self.expect("and")
            return Operation(at, "between", [left, low, self.expression(EQUALITY)])
        if operator := self.accept("like", "glob"):
            operands = [left, self.expression(EQUALITY)]
            if operator == "like" and self.accept("escape"):
                operands.append(self.expression(EQUALITY))
            return Operation(at, operator, operands)
        if not self.accept("in"):
            raise self.error("Expected `in`, `like`, `glob`, `between` or `null`")
        if not self.accept("("):
            raise self.error("Expected `(`", LIST_PARAMETER)
        items: list[Expression] = []
        if self.at_select():
            items = [Subquery(at, self.select(), "in")]
        elif self.token.syntax != ")":
            items = self.separated(self.expression)
        self.expect(")")
        return Operation(at, "in", [left, *items])

    # -- operands

    def _primary(self) -> Expression:
        token = self.token
        if token.kind in (TokenKind.NUMBER, TokenKind.STRING, TokenKind.BLOB) or token.syntax in CONSTANTS:
            return Literal(token.at, self.take())
        if token.kind is TokenKind.PARAMETER:
            return self._parameter()
        if self.accept("case"):
            return self._case(token.at)
        if self.accept("cast ("):
            return self._cast(token.at)
        if opening := self.accept("exists (", "("):
            return self._parenthesized(token.at, opening)
        if token.kind in (TokenKind.WORD, TokenKind.QUOTED) and self.peek(1) == ".":
            table = self.take().unquoted
            self.take()
            return self.column(table)
        if token.syntax in ("left", "right") and self.peek(1) == "(":  # functions in other dialects
            return self.call()
        if not self.at_name():
            hint = f'If it is the name of a field, put it in double quotes: "{token.text}".'
            raise self.error("Expected a value", hint if token.kind is TokenKind.WORD else None)
        return self.call() if self.peek(1) == "(" else self.column()

    def column(self, table: str | None = None) -> Column:
        """Parse the name of a column."""
        token = self.token
        column = Column(token.at, table, self.name(), token.kind is TokenKind.QUOTED)
        self.names.add(column.name.lower())
        return column

    def _parenthesized(self, at: int, opening: str) -> Expression:
        found: Expression
        if opening != "(" or self.at_select():
            found = Subquery(at, self.select(), "value" if opening == "(" else "exists")
        else:
            items = self.separated(self.expression)
            found = items[0] if len(items) == 1 else Operation(at, "row", items)
        self.expect(")")
        return found

    def _parameter(self) -> Parameter:
        text = self.token.text
        key: int | str = text[1:]
        if text[0] == "?":
            key = int(text[1:]) - 1 if text[1:] else self._next_index
            if key < 0:
                raise self.error("Parameters are numbered from 1")
            self._next_index = max(self._next_index, key + 1)
        if self.parameters and type(next(iter(self.parameters))) is not type(key):
            raise self.error("The query mixes `?` and `:name` parameters", "Use one of the two.")
        at = self.take().at
        self.parameters.setdefault(key, at)
        return Parameter(at, self._slots.setdefault(key, len(self._slots)))

    def _case(self, at: int) -> Operation:
        subject = None if self.token.syntax == "when" else self.expression()
        operands: list[Expression] = []
        self.expect("when")
        while not operands or self.accept("when"):
            test = self.expression()
            self.expect("then")
            operands += [test, self.expression()]
        operands.append(self.expression() if self.accept("else") else Literal(at, Token(TokenKind.WORD, "null", at)))
        self.expect("end")
        return Operation(at, "case", operands) if subject is None else Operation(at, "case of", [subject, *operands])

    def _cast(self, at: int) -> Cast:
        operand = self.expression()
        self.expect("as")
        name = self.name().lower()
        self.accept("precision")
        sizes = self.enclosed(self._size) if self.token.syntax == "(" else []
        self.expect(")")
        return Cast(at, operand, name, (*sizes, 0)[1] if sizes else None)

    def _size(self) -> int:
        if self.token.kind is not TokenKind.NUMBER or not self.token.text.isdigit() or len(self.token.text) > 5:
            raise self.error("Expected a size")
        return int(self.take().text)

    def call(self) -> Call:
        """Parse the call of a function."""
        call = Call(self.token.at, self.name().lower(), [])
        self.expect("(")
        call.distinct = self.accept("distinct", "all") == "distinct"
        if not self.accept("*") and self.token.syntax != ")":
            call.arguments = self.separated(self.expression)
        self.expect(")")
        if self.accept("filter ( where"):
            call.filter = self.expression()
            self.expect(")")
        if self.accept("over"):
            call.window = self.window() if self.token.syntax == "(" else Window(self.token.at, self.name().lower())
        return call

    def window(self) -> Window:
        """Parse the definition of a window, in parentheses."""
        window = Window(self.token.at)
        self.expect("(")
        if self.at_name() and self.token.syntax not in ("partition", "rows", "range", "groups"):
            window.base = self.name().lower()
        if self.accept("partition by"):
            window.partition = self.separated(self.expression)
        if self.accept("order by"):
            window.order = self.separated(self.ordering)
        if self.token.syntax in ("rows", "range", "groups"):
            while self.token.syntax != ")":
                window.frame.append(self.take().syntax if self.token.syntax in FRAME_WORDS else self._primary())
        self.expect(")")
        return window

    def ordering(self) -> Ordering:
        """Parse one term of `order by`."""
        expression = self.expression()
        return Ordering(expression, f"{self.accept('asc', 'desc')} {self.accept('nulls first', 'nulls last')}".strip())
