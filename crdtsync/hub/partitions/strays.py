"""Reports records of partitioned entities in the main hub's bucket, where no hub reads them."""

from __future__ import annotations

import logging

from crdtsync.hub.partitions.layout import bucket_of
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.tasks.steps import Steps
from crdtsync.hub.tasks.worker import Worker

log = logging.getLogger("crdtsync.hub")

LOOK_SECONDS = 1.0


def look_for_strays(file: HubConfig, worker: Worker) -> Steps[None]:
    """The status has a warning for each entity until they are deleted."""
    store, warnings = worker.context.store, []
    for entity in (name for name, each in file.entities.items() if each.is_partitioned):
        if (name := next(store.bucket.keys(f"{entity}:"), None)) is not None:
            own_bucket = bucket_of(file, entity, name.removeprefix(f"{entity}:"))
            warnings.append(
                f"The hub skips {name} in the bucket {store.name!r}, since {entity} has partitions. Write it to "
                f"{own_bucket!r}, which crdtsync.hub.bucket_of gives, and delete it here."
            )
    if warnings and not worker.details.get("warnings"):
        log.warning("%s", warnings[0])
    worker.details["warnings"] = warnings
    worker.succeeded()
    yield LOOK_SECONDS
