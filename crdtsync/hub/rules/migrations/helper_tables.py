"""Recognises the tables that a tool makes beside another one while it alters that.  They can last for hours."""

from __future__ import annotations

import re
from collections.abc import Iterable

# The group is the other table's name, which may be cut short.
HELPERS = re.compile(
    r"""
    _+(.+?)(?:_\d{14})?_(?:new|old|gho|ghc|ghk|del|chkpnt)  # pt-online-schema-change, gh-ost and Spirit
    | (?:new__|altered_|_alembic_tmp_|lhmn_|lhma_[\d_]+)(.+)  # Django, Rails, Alembic and LHM
    | pgosc_(?:st|at|op_table)_(.+)_[0-9a-f]{6}  # pg-online-schema-change
    """,
    re.VERBOSE,
)
OF_SERVERS = ("#sql", "_vt_", "repack.", "squeeze.")  # MySQL, Vitess, pg_repack and pg_squeeze


def is_helper(name: str, others: Iterable[str]) -> bool:
    schema, dot, own = name.rpartition(".")
    if name.startswith(OF_SERVERS):
        return True
    if (match := HELPERS.fullmatch(own)) is None:
        return False
    start = schema + dot + match[match.lastindex or 0]
    return any(other != name and other.startswith(start) for other in others)
