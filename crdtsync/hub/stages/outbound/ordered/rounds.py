"""The delivery loop of a partition, whose turns are the rounds of the main hub; see `joint.py`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.outbound.batches import Batch, BeforeWrite, Dues
from crdtsync.hub.stages.outbound.delivery import Delivery, Interrupted
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.stages.outbound.ordered.grouping import Grouping
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.stages.partitions.seat import JointConnector, Round, Seat
from crdtsync.hub.tasks.steps import Steps


class RoundLoop(DeliveryLoop):
    def __init__(
        self,
        worker: Worker,
        flows: Sequence[Delivery],
        grouping: Grouping,
        exchange: Exchange,
        before_write: BeforeWrite | None,
    ) -> None:
        super().__init__(worker, flows, grouping, before_write)
        grouping.finder.takes_all = True
        self._exchange, self._seat = exchange, Seat(lambda: worker.stopping)
        self._round: Round | None = None

    def run(self, candidates: Callable[[], Sequence[Delivery]]) -> Steps[None]:
        partition, self._seat = self._context.config.partition, Seat(lambda: self._worker.stopping)
        assert partition is not None
        with self._exchange.serving(partition, self._worker.system, self._seat):
            yield from super().run(candidates)

    def turn(self, candidates: Sequence[Delivery]) -> Steps[bool]:
        """Wait for a round, and deliver in it those flows that all partitions may write."""
        self._review(candidates)
        round = self._round = self._seat.sit(partial(self._readiness, candidates), WAKE)
        if round is None:
            return True
        try:
            if flows := [each for each in candidates if each.flow.name in round.flows]:
                if not set(flows).issubset(self.active):  # the others must not commit without this one's rows
                    raise Interrupted
                self._go_on(flows)
                yield from self._deliver_due(lambda: self._batches.taking_part(flows, flows))
            round.leave()
        finally:
            round.leave("fail")
            self._round = None
        return True

    def _readiness(self, candidates: Sequence[Delivery]) -> dict[str, bool]:
        return {each.flow.name: each in self.active and not each.reason_to_wait() for each in candidates}

    def _give_way(self) -> Steps[None]:
        """The other partitions would have to wait too."""
        yield from ()

    def _linger(self) -> float:
        return 0

    def _note_found(self, dues: Dues) -> None:
        assert self._round is not None
        self._round.planned()
        super()._note_found(dues)

    def _write(self, batch: Batch) -> None:
        """Only the first transaction of a turn joins the round."""
        assert self._round is not None
        if any(part.items for part in batch.parts.values()):
            self._worker.stand_in = JointConnector(self._worker.connector, self._round)
        try:
            super()._write(batch)
        finally:
            self._worker.stand_in = None
        self._round.leave()

    def _commit(self, dues: Dues, asked: float) -> None:
        assert self._round is not None
        self._round.leave()
        super()._commit(dues, asked)
