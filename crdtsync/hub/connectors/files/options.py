"""The keys of the files connector in a hub file."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from crdtsync.hub.connectors.files.columns import is_type
from crdtsync.hub.spec import Table
from crdtsync.hub.units import Seconds

INBOUND = ("encoding", "delimiter", "sheet", "decimal_mark", "date_order", "duplicates", "deleted_column")
OUTBOUND = ("mode", "columns", "parts_max")


class Settings(Table, kw_only=True):
    """Keys in `[systems.NAME]`."""

    path: str
    settle: Seconds = Seconds(2)
    marker: Annotated[str, Meta(pattern=r"^[\w.-]*$")] = ""


class Options(Table, kw_only=True):
    """Keys in `[[flows]]`."""

    encoding: str = ""
    delimiter: str = ""
    sheet: str = ""
    decimal_mark: Literal["", ".", ","] = ""
    date_order: Literal["", "dmy", "mdy"] = ""
    duplicates: Literal["error", "first", "last"] = "error"
    deleted_column: str = ""

    mode: Literal["incremental", "full"] = "incremental"
    columns: dict[str, str] = {}
    parts_max: Annotated[int, Meta(ge=4)] = 1000

    def __post_init__(self) -> None:
        try:
            "".encode(self.encoding or "utf-8")
        except (LookupError, UnicodeError):
            raise ValueError(f'Unknown `encoding` {self.encoding!r}. Use a name such as "windows-1251"') from None
        if len(self.delimiter) > 1 or self.delimiter in ('"', "\r", "\n", " "):
            raise ValueError('`delimiter` must be one character, such as ";" or "\\t", and not a quote or a space')
        for name, kind in self.columns.items():
            if not is_type(kind):
                raise ValueError(
                    f"The column {name!r} has the unknown type {kind!r}. Use string, integer, float, decimal(18,2), "
                    "boolean, date, datetime, local_datetime, binary, list or json"
                )
