"""The kinds of event.  Importing this package registers them in `registry.EVENTS`."""

from tests.hub.randomised.events import (
    contention,
    distance,
    drops,
    enums,
    failures,
    file_changes,
    keyless,
    migrations,
    new_types,
    nodes,
    partitions,
    renames,
    restores,
    rules,
    subsets,
    traffic,
    truncations,
)

__all__ = [
    "contention", "distance", "drops", "enums", "failures", "file_changes", "keyless", "migrations", "new_types",
    "nodes", "partitions", "renames", "restores", "rules", "subsets", "traffic", "truncations",
]  # fmt: skip
