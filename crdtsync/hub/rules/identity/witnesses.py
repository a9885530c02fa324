"""The systems whose marks the hub has read since its start.  A mark shows whether the hub's state was restored."""

from __future__ import annotations

from collections.abc import Set

from crdtsync.support.clock import Clock

PATIENCE_SECONDS = 60  # for which a source that is down holds up the changes of the targets without a mark


class Witnesses:
    """A target with the hub's mark shows a restore by itself.  Any other depends on the marks in the sources."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until = 0.0
        self.state_time = self._clock.time()  # when a hub last ran with this state, before this process
        self._awaited: set[str] = set()
        self._with_mark: set[str] = set()

    def expect(self, system: str) -> None:
        """The hub knows the system, whose mark or log would show a restore."""
        self._awaited.add(system)
        self._until = self._clock.monotonic() + PATIENCE_SECONDS

    def forget(self, system: str) -> None:
        """The system has left the file, or has other settings."""
        self._awaited.discard(system)
        self._with_mark.discard(system)

    def heard(self, system: str, *, has_mark: bool) -> None:
        self._awaited.discard(system)
        if has_mark:
            self._with_mark.add(system)

    def are_awaited(self, target: str, *, is_patient: bool) -> bool:
        return (
            bool(self._awaited)
            and target not in self._with_mark
            and (is_patient or self._clock.monotonic() < self._until)
        )

    def unheard(self, systems: Set[str]) -> list[str]:
        return sorted(self._awaited & systems)
