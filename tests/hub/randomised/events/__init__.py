"""The kinds of event.  Importing this package registers them in `registry.EVENTS`."""

from tests.hub.randomised.events import (
    contention,
    distance,
    drops,
    failures,
    file_changes,
    migrations,
    new_types,
    renames,
    rules,
    traffic,
)

__all__ = [
    "contention", "distance", "drops", "failures", "file_changes", "migrations", "new_types", "renames", "rules",
    "traffic",
]  # fmt: skip
