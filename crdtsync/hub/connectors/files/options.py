"""The keys of the files connector in a hub file."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from crdtsync.encryption import SECRET_PREFIX
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.files.columns import is_type
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Table

INBOUND = ("encoding", "delimiter", "sheet", "decimal_mark", "date_order", "duplicates", "deleted_column")
OUTBOUND = ("mode", "columns", "parts_max", "encrypt_to")


class Settings(Table, kw_only=True):
    """Keys in `[systems.NAME]`."""

    path: Annotated[
        str,
        about(
            "The folder with the files, relative to the hub file. If several nodes can run this system, all of "
            "them must mount the same folder."
        ),
    ]
    settle: Annotated[Seconds, about("How long a file must be unchanged before it is read.")] = Seconds(2)
    marker: Annotated[
        str,
        Meta(pattern=r"^[\w.-]*$"),
        about(
            'The suffix of a second file that marks a file as complete. With `".done"`, the hub reads `a.csv` '
            "once `a.csv.done` exists and is not older than `a.csv`. `settle` then does not apply."
        ),
    ] = ""


class Options(Table, kw_only=True):
    """Keys in `[[flows]]`."""

    later_keys = ("encrypt_to", "identity_file")

    encoding: Annotated[
        str,
        about(
            'Inbound: the text encoding, such as `"windows-1251"`. A file that begins with the byte order mark of '
            "UTF-8 is read as UTF-8.",
            default="UTF-8",
        ),
    ] = ""
    delimiter: Annotated[str, about("Inbound: the character that separates the columns.", default="detected")] = ""
    sheet: Annotated[
        str, about("Inbound: which sheet of a workbook to read.", default="the one with the key column")
    ] = ""
    decimal_mark: Annotated[
        Literal["", ".", ","],
        about(
            'Inbound: the decimal mark in columns that map to numeric fields. Use `","` for numbers like '
            '`1.234,50`, and `"."` for numbers like `1,234.50`.',
            default="detected",
        ),
    ] = ""
    date_order: Annotated[
        Literal["", "dmy", "mdy"],
        about(
            'Inbound: whether a date like `01/02/2026` begins with the day (`"dmy"`) or the month (`"mdy"`). It '
            "applies to columns that map to date and datetime fields.",
            default="detected",
        ),
    ] = ""
    duplicates: Annotated[
        Literal["error", "first", "last"],
        about(
            'Inbound: what to do if several rows of one file have the same key. With `"error"`, the hub uses the '
            'first row and sets the others aside as dead letters. With `"first"` or `"last"`, it uses that row '
            "and skips the others."
        ),
    ] = "error"
    deleted_column: Annotated[
        str,
        about(
            "Inbound: a column that marks deletions. A row with `true`, `1`, `yes` or `x` in this column deletes "
            "its record."
        ),
    ] = ""

    mode: Annotated[
        Literal["incremental", "full"],
        about(
            'Outbound: `"incremental"` adds a file for each batch of changes, and `"full"` replaces a single '
            "file. See [Writing](#writing)."
        ),
    ] = "incremental"
    columns: Annotated[dict[str, str], about('Outbound: column types, such as `{ price = "decimal(18,2)" }`.')] = {}
    parts_max: Annotated[
        int,
        Meta(ge=4),
        about(
            'Outbound: limits the number of small files in `"incremental"` mode. When this many files have under '
            "a million rows each, the hub merges the older half of them into one file."
        ),
    ] = 1000

    encrypt_to: Annotated[
        str | list[str],
        about(
            "Outbound: one or more public keys with which to encrypt the files. See [Encrypted "
            "files](#encrypted-files)."
        ),
    ] = ""
    identity_file: Annotated[
        str, about("A file with the secret key for encrypted files, relative to the hub file.")
    ] = ""

    @property
    def public_keys(self) -> list[str]:
        return list(filter(None, [self.encrypt_to])) if isinstance(self.encrypt_to, str) else self.encrypt_to

    @property
    def is_write_only(self) -> bool:
        """Whether the hub cannot read the files that it writes."""
        return bool(self.encrypt_to) and not self.identity_file

    def __post_init__(self) -> None:
        if self.encrypt_to == []:
            raise ValueError("`encrypt_to` is empty. Add a public key, or remove it to write plain files")
        if SECRET_PREFIX in self.identity_file.upper():
            raise ValueError("`identity_file` is the name of a file. Put the secret key there")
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
