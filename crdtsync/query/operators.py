"""Compiles operators and calls whose operands have been compiled. This is where decimals are kept exact."""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal

from crdtsync.query import functions, types, values
from crdtsync.query.callbacks import PATTERN_MAX
from crdtsync.query.decimals import Cell
from crdtsync.query.scopes import Compiled
from crdtsync.query.types import Kind, Type
from crdtsync.support.placeholders import placeholder

ARITHMETIC = {"+": "add", "-": "subtract", "*": "multiply", "/": "divide", "%": "remainder"}
EQUALITIES = frozenset(("=", "!=", "is", "is not"))
INEQUALITIES = frozenset(("<", "<=", ">", ">="))
NESTED_TERMS_MAX = 16  # of a sum of decimals, which may need a call for each
UNITS_SCALE_MAX = 12  # a product with more places would overflow SQLite's integers too often


def joined(operands: Sequence[Compiled]) -> str:
    """Return a list of expressions as SQL."""
    return ", ".join(each.sql for each in operands)


def row(parts: Sequence[Compiled]) -> Compiled:
    """Return a list in parentheses."""
    return Compiled(f"({joined(parts)})", types.union(each.type for each in parts), parts=tuple(parts))


class Operators:
    """The operators of one query.

    With `wide`, the SQL is right for decimals of any size. Without, it is faster, and right unless a callback reports
    that it has met a wide one.
    """

    def __init__(self, wide: bool, parameters: int) -> None:
        self.wide = wide
        self.needs_wide = False  # the query holds a wide literal
        self.constants: dict[Cell, int] = {}  # bound after the caller's parameters; the index of each
        self._parameters = parameters

    # -- operands

    def number(self, number: Decimal) -> Compiled:
        """Return a literal that is no 64-bit integer. It is bound, since SQLite may misread the last bit of a float."""
        return Compiled(self._constant(float(number)), types.FLOAT, literal=number, constant=True)

    def _constant(self, cell: Cell) -> str:
        return placeholder(self.constants.setdefault(cell, self._parameters + len(self.constants)))

    def alike(self, operands: list[Compiled]) -> list[Compiled]:
        """Prepare operands that meet: beside a decimal, a literal is exact."""
        kinds = types.union(each.type for each in operands).kinds
        if Kind.DECIMAL in kinds:
            return [self.exact(each) for each in operands]
        return operands

    def exact(self, operand: Compiled) -> Compiled:
        """Return a literal as a decimal, and any other operand as it is."""
        if operand.literal is None:
            return operand
        cell, its_type = values.to_cell(operand.literal)
        self.needs_wide = self.needs_wide or Kind.WIDE in its_type.kinds
        return Compiled(self._constant(cell), its_type, constant=True)

    def compared(self, first: Compiled, other: Compiled, equality: bool) -> tuple[Compiled, Compiled]:
        """Prepare two operands that are compared. SQLite would never find text equal to a number."""
        if first.parts or other.parts:
            if len(first.parts) != len(other.parts):
                return first, other
            pairs = [self.compared(*pair, equality) for pair in zip(first.parts, other.parts, strict=True)]
            return row([one for one, _ in pairs]), row([two for _, two in pairs])
        first, other = self.alike([first, other])
        return self._converted(first, other, equality), self._converted(other, first, equality)

    def _converted(self, operand: Compiled, other: Compiled, equality: bool) -> Compiled:
        """Return an operand in the form in which it can be compared with another."""
        kinds = other.type.kinds
        if operand.constant and operand.type.kinds & types.TEXTS and kinds & types.DATETIMES:
            return operand._replace(sql=f"as_datetime({operand.sql})")
        if _wants_text(other, operand, equality):
            unpadded = operand if operand.constant else operand._replace(type=Type(operand.type.kinds))
            # `+` keeps SQLite from converting the other operand.
            return Compiled(f"(+cast({self.as_text(unpadded)} as text))", types.TEXT)
        only_numbers = kinds & types.NUMBERS and not kinds & types.TEXTS and not other.constant
        if operand.type == types.TEXT and only_numbers and not _wants_text(operand, other, equality):
            return operand._replace(sql=f"as_number({operand.sql}, {other.type.is_decimal:d})")
        return operand

    def sortable(self, operand: Compiled) -> str:
        """Return the SQL by which an operand is sorted."""
        return f"decimal_key({operand.sql})" if self.wide and operand.type.is_decimal else operand.sql

    def as_text(self, operand: Compiled) -> str:
        """Return the SQL of an operand for a function that takes text."""
        kinds, scale = operand.type
        return f"decimal_text({operand.sql}, {kinds:d}, {scale})" if operand.type.is_decimal else operand.sql

    def as_float(self, operand: Compiled) -> str:
        """Return the SQL of an operand for a function that takes floats."""
        return f"decimal_float({operand.sql})" if self.wide and operand.type.is_decimal else operand.sql

    def _units(self, operand: Compiled, scale: int) -> str | None:
        """Return SQL for an operand times 10 ** `scale`, as an exact integer. None if SQLite cannot calculate that."""
        kinds, own = operand.type
        if operand.type.is_whole:
            units, own = operand.sql, 0
        elif operand.units is not None:
            units = operand.units
        elif kinds == Kind.DECIMAL:
            units = f"cast(round({operand.sql} * {10**own}) as integer)"
        elif kinds == Kind.DECIMAL | Kind.INT and len(operand.sql) < 100:
            sql = operand.sql
            units = f"iif(typeof({sql}) = 'integer', {sql} * {10**own}, cast(round({sql} * {10**own}) as integer))"
        else:
            return None
        if self.wide or scale > UNITS_SCALE_MAX:
            return None
        return units if scale == own else f"({units} * {10 ** (scale - own)})"

    # -- operators

    def unary(self, operator: str, operand: Compiled) -> Compiled:
        """Compile `not`, `-`, `+` or `~`."""
        if operator == "+":
            return operand
        if operator == "not":
            return Compiled(f"(not {self.as_float(operand)})", types.BOOL)
        if operator == "-" and operand.literal is not None:
            return self.number(operand.literal.copy_negate())
        if operator == "-" and operand.type.is_decimal:
            units = self._units(operand, operand.type.scale)
            result = types.calculated([operand.type], operand.type.scale)
            return Compiled(f"decimal_negate({operand.sql})", result, units and f"(0 - {units})")
        result = types.INT if operand.type.is_whole else types.NUMBER
        return Compiled(f"({operator} {self.as_float(operand)})", result, constant=operand.constant)

    def binary(self, operator: str, left: Compiled, right: Compiled) -> Compiled:
        """Compile an operator between two operands."""
        if operator in EQUALITIES or operator in INEQUALITIES:
            return Compiled(self._comparison(operator, left, right), types.BOOL)
        if operator == "||":
            return Compiled(f"({self.as_text(left)} || {self.as_text(right)})", types.TEXT)
        if operator == "->":
            return Compiled(f"({left.sql} -> {right.sql})", _json_of([left]))
        if operator == "->>":
            return extracted(f"({left.sql} ->> {right.sql})", left.type)
        if operator in ARITHMETIC and (left.type.is_decimal or right.type.is_decimal):
            return self._calculation(operator, self.exact(left), self.exact(right))
        result = types.INT if left.type.is_whole and right.type.is_whole else types.NUMBER
        sql = f"({self.as_float(left)} {operator} {self.as_float(right)})"
        return Compiled(sql, types.BOOL if operator in ("and", "or") else result)

    def sum_of(self, terms: list[Compiled], signs: list[str]) -> Compiled:
        """Compile terms that each have `+` or `-` before them, except the first, without nesting them deeply."""
        if len(terms) > NESTED_TERMS_MAX and any(term.type.is_decimal for term in terms):
            return self._balanced_sum([self.exact(term) for term in terms], ["+", *signs])
        total = terms[0]
        for number, (sign, term) in enumerate(zip(signs, terms[1:], strict=True)):
            if number and not (total.type.is_decimal or term.type.is_decimal):
                total = total._replace(sql=total.sql[1:-1])  # SQLite adds from the left anyway
            total = self.binary(sign, total, term)
        return total

    def _balanced_sum(self, terms: list[Compiled], signs: list[str]) -> Compiled:
        """Return the sum as if its first sign were `+`. Decimals are exact, so the order does not matter."""
        if len(terms) == 1:
            return terms[0]
        middle = len(terms) // 2
        left = self._balanced_sum(terms[:middle], signs[:middle])
        right = self._balanced_sum(terms[middle:], signs[middle:])
        return self.binary("+" if signs[middle] == signs[0] else "-", left, right)

    def _comparison(self, operator: str, left: Compiled, right: Compiled) -> str:
        first, second = self.compared(left, right, operator in EQUALITIES)
        if operator in INEQUALITIES and self.wide and (first.type.is_decimal or second.type.is_decimal):
            return f"(decimal_key({first.sql}) {operator} decimal_key({second.sql}))"
        sql = f"({first.sql} {operator} {second.sql})"
        for text, number in ((left, right), (right, left)):
            is_id = number.type.kinds in Kind.INT | Kind.DECIMAL and not number.type.scale and not number.constant
            if operator == "=" and is_id and _wants_text(text, number, True) and not (text.parts or number.parts):
                # It follows from the first test, and lets a join use an index on the number as well.
                return f"({sql} and {number.sql} = +cast({text.sql} as integer))"
        return sql

    def between(self, value: Compiled, low: Compiled, high: Compiled) -> Compiled:
        """Compile `between`. The value is calculated once, unless each bound needs it in another form."""
        (first, least), (second, most) = self.compared(value, low, False), self.compared(value, high, False)
        if first.sql == second.sql and not self.wide:
            return Compiled(f"({first.sql} between {least.sql} and {most.sql})", types.BOOL)
        return self.binary("and", self.binary(">=", value, low), self.binary("<=", value, high))

    def case(self, subject: Compiled | None, operands: list[Compiled]) -> Compiled:
        """Compile `case`, from pairs of test and result, and the default. The subject is calculated as in `between`."""
        *results, default = self.alike([*operands[1::2], operands[-1]])
        if subject is None:
            opening, tests = "case", [self.as_float(each) for each in operands[:-1:2]]
        else:
            pairs = [self.compared(subject, each, True) for each in operands[:-1:2]]
            if len({form.sql for form, _ in pairs}) == 1:
                opening, tests = f"case {pairs[0][0].sql}", [test.sql for _, test in pairs]
            else:
                opening, tests = "case", [f"{form.sql} = {test.sql}" for form, test in pairs]
        branches = " ".join(f"when {test} then {result.sql}" for test, result in zip(tests, results, strict=True))
        result_type = types.union(each.type for each in (*results, default))
        return Compiled(f"({opening} {branches} else {default.sql} end)", result_type)

    def among(self, value: Compiled, items: list[Compiled]) -> Compiled:
        """Compile `in` with a list."""
        pairs = [self.compared(value, item, True) for item in items]
        lists: dict[str, list[Compiled]] = {} if pairs else {value.sql: []}  # by the form that the value takes
        for first, item in pairs:
            lists.setdefault(first.sql, []).append(item)
        return Compiled(f"({' or '.join(f'{sql} in ({joined(each)})' for sql, each in lists.items())})", types.BOOL)

    def among_rows(self, value: Compiled, select: Compiled) -> Compiled:
        """Compile `in` with a subquery."""
        columns = select.parts[0] if len(select.parts) == 1 else row(select.parts)
        first, form = self.compared(value, columns, True)
        sql = select.sql if form.sql == columns.sql else f"(select {joined(form.parts or [form])} from {select.sql})"
        return Compiled(f"({first.sql} in {sql})", types.BOOL)

    def _calculation(self, operator: str, left: Compiled, right: Compiled) -> Compiled:
        one, other = (each.type.scale if each.type.is_decimal else 0 for each in (left, right))
        scale = one + other if operator == "*" else max(one, other)
        result = types.calculated([left.type, right.type], scale)
        first = self._units(left, one if operator == "*" else scale)
        second = self._units(right, other if operator == "*" else scale)
        if operator in "+-*" and first and second and scale <= UNITS_SCALE_MAX:
            units = f"({first} {operator} {second})"
            return Compiled(f"decimal_unscale({units}, {scale})", result, units)
        return Compiled(f"decimal_{ARITHMETIC[operator]}({left.sql}, {right.sql})", result)

    def cast(self, operand: Compiled, name: str, scale: int | None) -> Compiled:
        """Compile a cast to one of `functions.CASTS` or `functions.DECIMAL_CASTS`."""
        if name in functions.DECIMAL_CASTS:
            operand = self.exact(operand)
            if scale is None:
                return Compiled(f"decimal_cast({operand.sql})", Type(Kind.DECIMAL | Kind.UNBOUNDED, operand.type.scale))
            result = Type(Kind.DECIMAL | Kind.UNBOUNDED, min(scale, types.SCALE_MAX))
            return Compiled(f"decimal_round({operand.sql}, {scale})", result)
        target, result = functions.CASTS[name]
        sql = self.as_float(operand) if target == "real" else self.as_text(operand)
        return Compiled(f"cast({sql} as {target})", result)

    # -- functions

    def call(self, name: str, arguments: list[Compiled], distinct: str, suffix: str) -> Compiled:
        """Compile a call of one of `functions.NAMES`. `suffix` has its `filter` and `over` clauses."""
        is_decimal = bool(arguments) and arguments[0].type.is_decimal
        if is_decimal and name in functions.SUMS and len(arguments) == 1:
            return self._sum(name, arguments[0], distinct, suffix)
        if is_decimal and name in functions.EXACT and not (distinct or suffix):
            return self._exact_call(name, self.alike(arguments))
        if name in functions.CHOOSING:
            return self._choice(name, self.alike(arguments), distinct, suffix)
        if name in functions.BUILDING_JSON:
            texts, result = _json_arguments(name, arguments), _json_of(arguments)
            if functions.JSON_AGGREGATES.get(name) == len(texts):
                return Compiled(_json_aggregate(texts, distinct, suffix), result)
        elif name == "json_extract" and len(arguments) == 2:
            found = extracted(f"json_extract({distinct}{joined(arguments)}){suffix}", arguments[0].type)
            return found._replace(json=f"({arguments[0].sql} -> {arguments[1].sql})")
        elif name in functions.OF_TEXT:
            texts, result = [self.as_text(each) for each in arguments], functions.OF_TEXT[name]
            if name in functions.SEARCHING and len(texts) > 1 and not _is_short_string(texts[1]):
                texts[1] = f"short_pattern({texts[1]})"
        elif name in functions.OF_FLOATS:
            texts, result = [self.as_float(each) for each in arguments], functions.OF_FLOATS[name]
        else:
            texts, result = [each.sql for each in arguments], functions.OF_CELLS.get(name, _json_of(arguments))
        return Compiled(f"{name}({distinct}{', '.join(texts)}){suffix}", result)

    def _sum(self, name: str, operand: Compiled, distinct: str, suffix: str) -> Compiled:
        scale = operand.type.scale
        result, units = types.calculated([operand.type], scale), self._units(operand, scale)
        if units is None:
            sql = f"decimal_sum({distinct}{operand.sql}){suffix}"
        else:
            sql = f"decimal_unscale(sum({distinct}{units}){suffix}, {scale})"
        if name == "avg":
            sql = f"decimal_divide({sql}, count({distinct}{units or operand.sql}){suffix})"
        return Compiled(f"coalesce({sql}, 0.0)" if name == "total" else sql, result)

    def _exact_call(self, name: str, arguments: list[Compiled]) -> Compiled:
        scale = arguments[0].type.scale if name in ("abs", "mod") else 0
        if name == "round" and len(arguments) == 2 and arguments[1].sql.isdigit():
            scale = int(arguments[1].sql)
        sql = f"decimal_{functions.EXACT[name]}({joined(arguments)})"
        return Compiled(sql, types.calculated([arguments[0].type], scale))

    def _choice(self, name: str, arguments: list[Compiled], distinct: str, suffix: str) -> Compiled:
        result = types.union(each.type for each in arguments[functions.CHOOSING[name]])
        if name in ("min", "max") and self.wide and result.is_decimal:
            keys = ", ".join(f"decimal_key({each.sql})" for each in arguments)
            return Compiled(f"decimal_of_key({name}({distinct}{keys}){suffix})", result)
        texts = [each.sql for each in arguments]
        if name == "iif" and arguments:
            texts[0] = self.as_float(arguments[0])
        return Compiled(f"{name}({distinct}{', '.join(texts)}){suffix}", result)


def extracted(sql: str, container: Type) -> Compiled:
    """Return a value that `sql` takes out of JSON."""
    return Compiled(f"untagged({sql})" if Kind.TAGS in container.kinds else sql, types.extracted(container))


def _wants_text(text: Compiled, number: Compiled, equality: bool) -> bool:
    """Return whether a number is compared as text with a column of text: it is a constant, or the id in a join."""
    kinds, scale = number.type
    if text.type != types.TEXT or text.constant:
        return False
    if number.constant:
        return bool(kinds & (Kind.INT | Kind.FLOAT | Kind.DECIMAL))
    return equality and (Kind.INT in kinds or (Kind.DECIMAL in kinds and not scale))


def _is_short_string(sql: str) -> bool:
    return sql.startswith("'") and len(sql) <= PATTERN_MAX


def _json_arguments(name: str, arguments: list[Compiled]) -> list[str]:
    """Return the arguments of a function that builds JSON, in a form that keeps the types of the values."""
    texts = [each.sql for each in arguments]
    for at in range(len(arguments))[functions.BUILDING_JSON[name]]:
        kinds, scale = arguments[at].type
        if arguments[at].json is not None:
            texts[at] = f"json({arguments[at].json})"
        elif kinds & (types.TEXTS | types.NUMBERS) == Kind.JSON:
            texts[at] = f"json({texts[at]})"
        elif kinds not in (Kind.NULL, Kind.INT, Kind.TEXT):  # SQLite would write only 15 digits of a float
            texts[at] = f"json(tagged({texts[at]}, {kinds:d}, {scale}))"
    return texts


def _json_aggregate(arguments: list[str], distinct: str, suffix: str) -> str:
    """Return SQL that collects values in a JSON array, or names and values in an object.

    SQLite's own functions for this take any amount of memory, and check the length only at the end.
    """
    item, opening, closing = f"json_quote({arguments[-1]})", "[", "]"
    if len(arguments) == 2:  # an entry whose name is null is left out
        item, opening, closing = f"nullif(json_quote({arguments[0]} || ''), 'null') || ':' || {item}", "{", "}"
    return f"('{opening}' || coalesce(group_concat({distinct}{item}){suffix}, '') || '{closing}')"


def _json_of(operands: list[Compiled]) -> Type:
    """Return the type of JSON that is made of these operands."""
    inside = types.union(each.type for each in operands)
    kinds = Kind.JSON | (inside.kinds & types.NESTED) | (types.NESTED if inside.is_decimal else 0)
    if inside.kinds & ~(Kind.BOOL | Kind.INT | Kind.FLOAT | Kind.TEXT | Kind.JSON):
        kinds |= Kind.TAGS
    return Type(kinds, inside.scale)
