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
        about("A folder, relative to the hub file. If several nodes can run the system, all must mount the same one."),
    ]
    settle: Annotated[Seconds, about("How long a file must be unchanged before it is read.")] = Seconds(2)
    marker: Annotated[
        str,
        Meta(pattern=r"^[\w.-]*$"),
        about(
            'A suffix such as `".done"`. Then `a.csv` is read once `a.csv.done` exists and is not older, '
            "and `settle` does not apply."
        ),
    ] = ""


class Options(Table, kw_only=True):
    """Keys in `[[flows]]`."""

    later_keys = ("encrypt_to", "identity_file")

    encoding: Annotated[
        str, about('Inbound: such as `"windows-1251"`. A byte order mark overrides it.', default="detected")
    ] = ""
    delimiter: Annotated[str, about("Inbound: one character.", default="detected")] = ""
    sheet: Annotated[str, about("Inbound: the sheet of a workbook.", default="the one with the key column")] = ""
    decimal_mark: Annotated[
        Literal["", ".", ","],
        about(
            'Inbound: `","` reads `1.234,50`, and `"."` reads `1,234.50`, in columns that map to numeric fields.',
            default="detected",
        ),
    ] = ""
    date_order: Annotated[
        Literal["", "dmy", "mdy"],
        about(
            'Inbound: `"dmy"` or `"mdy"`, for `01/02/2026` in columns that map to date and datetime fields.',
            default="detected",
        ),
    ] = ""
    duplicates: Annotated[
        Literal["error", "first", "last"],
        about(
            'Inbound: for rows of one file with the same key. `"error"` uses the first and quarantines the '
            'others. `"first"` and `"last"` use that row and skip the others.'
        ),
    ] = "error"
    deleted_column: Annotated[
        str, about("Inbound: a column in which `true`, `1`, `yes` or `x` deletes the record.")
    ] = ""

    mode: Annotated[
        Literal["incremental", "full"], about('Outbound: `"incremental"` or `"full"`. See [Writing](#writing).')
    ] = "incremental"
    columns: Annotated[dict[str, str], about('Outbound: column types, such as `{ price = "decimal(18,2)" }`.')] = {}
    parts_max: Annotated[
        int,
        Meta(ge=4),
        about("Outbound: at this many parts of under a million rows, the older half of them is merged into one."),
    ] = 1000

    encrypt_to: Annotated[
        str | list[str], about("Outbound: one or more public keys. See [Encrypted files](#encrypted-files).")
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
