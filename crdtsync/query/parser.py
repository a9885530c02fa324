"""Parses a query. The grammar is that of SQLite's `select`; no other statement exists here."""

from __future__ import annotations

from crdtsync.query.expression_parser import ExpressionParser
from crdtsync.query.syntax import (
    Call,
    Column,
    CommonTable,
    Core,
    Listing,
    Output,
    Select,
    Source,
    Star,
    Statement,
    TableName,
    Values,
    Window,
)
from crdtsync.query.tokens import TokenKind, error_at

READ_ONLY = "A query is one `select`, and only reads. Change records through the node's handles."
JOINS = (
    ",", "join", "inner join", "cross join", "left join", "left outer join", "right join", "right outer join",
    "full join", "full outer join",
)  # fmt: skip


def parse(text: str) -> Statement:
    """Parse a query. Raises QueryError."""
    try:
        return _Parser(text).statement()
    except RecursionError:
        raise error_at(text, 0, "The query is nested too deeply", "Simplify it.") from None


def parse_listing(text: str) -> Listing | None:
    """Parse `show [full] tables` or `describe TABLE`. Returns None for any other statement. Raises QueryError."""
    return _Parser(text).listing()


class _Parser(ExpressionParser):
    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._tables: dict[TableName, int] = {}
        self._common: dict[str, CommonTable] = {}  # those in scope, by name in lower case
        self._unfinished: list[CommonTable] = []

    def statement(self) -> Statement:
        explain = bool(self.accept("explain query plan", "explain"))
        select = self.select()
        ended = self.accept(";")
        if self.token.kind is not TokenKind.END:
            raise self.error("A second statement follows", READ_ONLY) if ended else self.error("Unexpected text")
        return Statement(self.text, select, explain, self._tables, self.parameters, frozenset(self.names))

    def listing(self) -> Listing | None:
        if not (words := self.accept("show tables", "show full tables", "describe")):
            return None
        table = self._named_table() if words == "describe" else None
        assert not isinstance(table, CommonTable)
        self.accept(";")
        if self.token.kind is not TokenKind.END:
            raise self.error("Unexpected text")
        return Listing(table, is_full=words == "show full tables")

    def select(self, defining: CommonTable | None = None) -> Select:
        """Parse a query. If it defines a common table, the parts after its first may read that table."""
        outer, self._common = self._common, dict(self._common)
        select = Select(self.token.at)
        if self.accept("with recursive", "with"):
            select.common = self.separated(lambda: self._common_table(select.at))
        select.parts.append(self._part())
        if defining is not None:
            self._common[defining.name.lower()] = defining
        while operator := self.accept("union all", "union", "intersect", "except"):
            select.operators.append(operator)
            select.parts.append(self._part())
        if self.accept("order by"):
            select.order = self.separated(self.ordering)
        if self.accept("limit"):
            select.limit = self.expression()
            if self.accept("offset"):
                select.offset = self.expression()
            elif self.accept(","):
                select.offset, select.limit = select.limit, self.expression()
        self._common = outer
        return select

    def _common_table(self, clause_at: int) -> CommonTable:
        at = self.token.at
        table = CommonTable(at, self.name(), [], Select(at))
        if (used_at := self._tables.get(TableName(None, table.name), -1)) > clause_at:
            raise error_at(self.text, used_at, f"{table.name} is defined further down", "Define it before its use.")
        if self.token.syntax == "(":
            table.columns = self.enclosed(self.name)
        self.expect("as")
        table.materialized = self.accept("materialized", "not materialized")
        self.expect("(")
        self._unfinished.append(table)
        table.select = self.select(table)
        self._unfinished.pop()
        self.expect(")")
        self._common[table.name.lower()] = table
        return table

    def _part(self) -> Core | Values:
        core = Core(self.token.at)
        if self.accept("values"):
            return Values(core.at, self.separated(lambda: self.enclosed(self.expression)))
        if not self.accept("select"):
            raise self.error("Expected `select`", READ_ONLY)
        core.distinct = self.accept("distinct", "all") == "distinct"
        core.outputs = self.separated(self._output)
        if self.accept("from"):
            core.sources = self._sources()
        if self.accept("where"):
            core.where = self.expression()
        if self.accept("group by"):
            core.group = self.separated(self.expression)
        if self.accept("having"):
            core.having = self.expression()
        if self.accept("window"):
            core.windows = dict(self.separated(self._named_window))
        return core

    def _named_window(self) -> tuple[str, Window]:
        name = self.name().lower()
        self.expect("as")
        return name, self.window()

    def _output(self) -> Output | Star:
        at = self.token.at
        if self.accept("*"):
            return Star(at, None)
        if self.peek(1) == "." and self.peek(2) == "*":
            star = Star(at, self.name())
            self.expect(". *")
            return star
        expression = self.expression()
        last = self.tokens[self.position - 1]
        text = self.text[at : last.at + len(last.text)]
        if (alias := self._alias()) is not None:
            return Output(expression, alias, True, text)
        return Output(expression, expression.name if isinstance(expression, Column) else text, False, text)

    def _alias(self) -> str | None:
        if self.accept("as"):
            return self.take().unquoted if self.token.kind is TokenKind.STRING else self.name()
        return self.name() if self.at_name() else None

    def _sources(self) -> list[Source]:
        if self._at_nested_join():  # joins are made from the left, so these parentheses change nothing
            self.take()
            sources = self._sources()
            self.expect(")")
        else:
            sources = [self._source()]
        while True:
            natural = bool(self.accept("natural"))
            join = self.accept(*JOINS)
            if not join:
                if natural:
                    raise self.error("Expected `join`")
                return sources
            source = self._source()
            source.join, source.natural = join, natural
            if not natural and self.accept("on"):
                source.on = self.expression()
            elif not natural and self.accept("using"):
                source.using = self.enclosed(self.column)
            sources.append(source)

    def _at_nested_join(self) -> bool:
        return self.token.syntax == "(" and self.peek(1) not in ("select", "with", "values")

    def _source(self) -> Source:
        at = self.token.at
        table: TableName | CommonTable | Select | Call
        if self._at_nested_join():
            raise self.error("Joins may be in parentheses only at the start of `from`", "Use a subquery.")
        if self.accept("("):
            table = self.select()
            self.expect(")")
        elif self.peek(1) == "(":
            table = self.call()
        else:
            table = self._named_table()
        alias = self._alias()
        if alias is None:
            alias = "" if isinstance(table, Select) else table.name
        return Source(at, table, alias)

    def _named_table(self) -> TableName | CommonTable:
        at = self.token.at
        if self.token.syntax in ("where", "select", "join") or self.peek(1) == "by":
            raise self.error("Expected a table")
        name = self.name()
        if self.accept("."):
            table = TableName(name, self.name())
        elif (common := self._common.get(name.lower())) is not None:
            common.recursive = common.recursive or common in self._unfinished
            return common
        else:
            table = TableName(None, name)
        self._tables.setdefault(table, at)
        return table
