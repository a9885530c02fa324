"""The result of a query, and its conversion to Arrow and pandas."""

from __future__ import annotations

from collections.abc import Iterable
from importlib import import_module
from typing import Any

from crdtsync.errors import ExtraMissing
from crdtsync.rows import jsonform


class Rows(list[dict[str, Any]]):
    """A list with a dict for each row. `columns` has the names of the columns, also if there is no row."""

    __slots__ = ("_warnings", "columns")

    columns: tuple[str, ...]

    @property
    def warnings(self) -> tuple[str, ...]:
        """Sentences about what is probably a mistake in the query, such as a misspelt table."""
        return getattr(self, "_warnings", ())

    @warnings.setter
    def warnings(self, sentences: Iterable[str]) -> None:
        self._warnings = tuple(sentences)

    @classmethod
    def of(cls, columns: Iterable[str], rows: Iterable[Iterable[Any]]) -> Rows:
        """Build a result from rows that have their values in the order of `columns`."""
        names = tuple(columns)
        found = cls(dict(zip(names, row, strict=True)) for row in rows)
        found.columns = names
        return found

    def to_arrow(self) -> Any:
        """Return a `pyarrow.Table`. Decimals stay decimals. Raises ExtraMissing.

        A column whose values fit no one Arrow type becomes text, with each value in its JSON form.
        """
        arrow = _library("pyarrow")
        return arrow.table({name: _array(arrow, [row[name] for row in self]) for name in self.columns})

    def to_pandas(self) -> Any:
        """Return a `pandas.DataFrame`. Decimals stay `Decimal`, and integers beside nulls stay exact.

        Raises ExtraMissing.
        """
        pandas = _library("pandas")
        columns = {name: [row[name] for row in self] for name in self.columns}
        return pandas.DataFrame({name: pandas.Series(each, dtype=_dtype(each)) for name, each in columns.items()})


def _array(arrow: Any, column: list[Any]) -> Any:
    classes = {type(value) for value in column} - {type(None)}
    if len(classes) <= 1 or classes == {int, float}:  # Arrow would take text beside bytes for bytes
        try:
            return arrow.array(column)
        except (arrow.ArrowException, OverflowError, TypeError):
            pass
    return arrow.array([None if value is None else jsonform.dumps(value) for value in column], arrow.string())


def _dtype(column: list[Any]) -> str | None:
    """Return the type to give pandas where its own choice would turn integers into floats."""
    return "Int64" if {type(value) for value in column} == {int, type(None)} else None


def _library(name: str) -> Any:
    try:
        return import_module(name)
    except ImportError:
        raise ExtraMissing(f"{name} is not installed.", hint=f"Install it: pip install {name}") from None
