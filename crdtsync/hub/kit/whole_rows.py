"""A system's rows with everything that a write would destroy, in terms that all systems share."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True)
class WholeRow:
    """What `CanLookUp.look_up` returns for a record that the system has."""

    data: dict[str, Any]  # as the event of a scan has it, for comparing it with a write
    content: Any  # all that `CanLookUp.put_back` needs, with the columns that no flow maps, in the connector's own form
    # For a deletion: by table, the number of other rows that foreign keys would delete or change, at any depth.  A row
    # that several deletions of one call reach counts for one of them, and those deletions' own rows do not count.
    cascade: Mapping[str, int] = field(default_factory=dict)
    may_cascade: bool = field(default=False, compare=False)  # such rows can appear for as long as it is not locked


@dataclass(slots=True)
class CascadedRows:
    """A page of `CanLookUp.cascaded_rows`: rows of one table that the deletion of one record would delete or change."""

    key: str  # of the deletion's `Write`
    table: str
    count: int
    content: Any  # as in `WholeRow`
    # By resource, the row in a flow's table through which the cascade reaches these, as the event of a scan has it.
    # A deleted row of such a table has a page of its own, and is among them itself.  So `hub forget` finds it.
    records: Mapping[str, dict[str, Any]] = field(default_factory=dict)
    resource: str = ""  # set if the page is such a row
