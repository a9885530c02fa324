"""Compares a derived entity with its query, and repairs what differs.

A pass reads the sources again, computes every record, and compares the hub's row and the map that services see.  Its
steps run on the entity's own task, whenever no change is waiting.  So no change in flight can explain a difference.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import suppress

from msgspec.structs import replace

from crdtsync.hub.config.derived import fingerprint, verified_as
from crdtsync.hub.spec import Entity
from crdtsync.hub.stages.derived.derivation import Derivation
from crdtsync.hub.stages.derived.outlet import PartitionUnavailable
from crdtsync.hub.stages.derived.sources import keys_under, stored_keys
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.budget import Budget, Pace

log = logging.getLogger("crdtsync.hub")

EVERY = 600.0  # s from the end of a pass to the next


class Verification:
    """Regular passes keep to the budget.  One that an operator has asked for runs at full speed."""

    def __init__(self, store: State, entity: Entity, budget: Budget) -> None:
        self._store, self._name, self._pace = store, verified_as(entity), Pace(budget, store.clock)
        self._report = verifications.begin_report(store, self._name, fingerprint(entity))
        self._request = self._report.request  # that the running pass carries out
        self._steps: Iterator[None] | None = None  # of that pass
        self._rest_until = 0.0

    def advance(self, derivation: Derivation) -> bool:
        """Take a step if one is due.  Returns whether the next may follow at once."""
        request = self._store.rows.get(state.VERIFY_REQUESTS + self._name)
        due_at = (self._report.finished or self._report.since) + EVERY
        is_due = self._steps is None and self._store.clock.time() >= due_at
        if is_due or request not in (None, self._request):
            self._request, self._steps = request, self._pass(derivation)
        if self._steps is None:
            return False
        if self._request != self._report.request:
            next(self._steps, None)
            return True
        if self._store.clock.monotonic() >= self._rest_until:
            self._pace.begin_step()
            next(self._steps, None)
            self._rest_until = self._pace.end_step(used_quota=False)
        return False

    def _pass(self, derivation: Derivation) -> Iterator[None]:
        """Yields after each step."""
        view, records, repaired = derivation.view, 0, 0
        for source in derivation.sources:
            for keys in keys_under(self._store, state.merged_prefix(source.entity)):
                repaired += derivation.read_again(source, keys)
                yield
        if (partitioned := derivation.partitioned) is not None:
            for feed in partitioned.feeds:
                last: str | None = ""
                while last is not None:
                    with suppress(PartitionUnavailable):  # the next turn reports it, and the pass goes on afterwards
                        missed, last = partitioned.compare(feed, last)
                        repaired += missed
                    yield
        for differing in view.inner_steps_again():
            repaired += differing
            yield
        for keys in stored_keys(self._store, derivation.entity):
            view.adopt(keys, due=False)
            yield
        after = ""
        while (step := view.step_again(after)) is not None:
            repaired += derivation.write(step, check_maps=True)
            records += sum(row is not None for row in step.rows.values())
            after = step.partitions[-1]
            yield
        self._finish(derivation, records, repaired)

    def _finish(self, derivation: Derivation, records: int, repaired: int) -> None:
        if repaired:
            log.warning("%s: verification repairs records that differed: %d", derivation.entity, repaired)
        drift = len(derivation.problems)
        self._report = replace(
            self._report,
            finished=self._store.clock.time(),
            records=records,
            different=repaired + drift,
            drift=drift,
            example="".join(derivation.uncomputed()),
            repaired=self._report.repaired + repaired,
            request=self._request,
        )
        verifications.store_report(self._store, self._name, self._report)
        self._steps = None
