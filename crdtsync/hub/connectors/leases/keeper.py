"""Keeps a hub's session alive, and takes and releases leases for it.

A term lasts for a part of the lease's time, counted from before the last renewal was sent.  So it is over before any
other node can see the lease expire, even if the coordinator's answer was slow or never comes.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Mapping

from msgspec.structs import replace

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.leases.coordinator import Coordinator, Lease, Session, View
from crdtsync.hub.kit.connector_faults import describe
from crdtsync.hub.kit.terms import Term, token_after

log = logging.getLogger("crdtsync.hub")

TERM_SHARE = 0.8  # of a lease's time
STALL_LEASES = 6  # times that, without a heartbeat, and the hub gives up.  Roles can take seconds to start


class Keeper:
    """All calls to the coordinator are made by its own thread, so that a slow one holds up nothing else."""

    def __init__(
        self,
        coordinator: Coordinator,
        session: Session,
        *,
        name: str,
        seconds: float,
        interval: float,
        redact: Callable[[str], str],
    ) -> None:
        """`name` is the hub's.  A lease lasts for `seconds`, and is renewed every `interval`."""
        self.session = session  # replace it to tell the other hubs something new
        self.view = View()  # from the last renewal
        self.error = ""  # why the last renewal has failed
        self.failures = 0  # in a row
        self.token_floor = 0  # new tokens are above it
        self._coordinator, self._name, self._redact = coordinator, name, redact
        self._seconds, self._interval = seconds, interval
        self._until, self._heartbeat_at = 0.0, time.monotonic()
        self._terms: dict[str, Term] = {}
        self._to_take: Mapping[str, Lease] = {}
        self._changed = threading.Condition()  # guards the two above and the two below
        self._is_due = self._is_stopping = False
        self._thread = threading.Thread(target=self._run, name="hub leases", daemon=True)

    @property
    def is_alive(self) -> bool:
        """Whether the session is known to be."""
        return time.monotonic() < self._until

    def start(self) -> None:
        self._thread.start()

    def note_heartbeat(self) -> None:
        """The hub has stored one.  This thread needs no disk, and must not keep the leases of a hub that is stuck."""
        self._heartbeat_at = time.monotonic()

    def hold(self, keep: Collection[str], take: Mapping[str, Lease]) -> dict[str, Term]:
        """Return the terms of those roles that this node has, and release all others.

        A role in `take` is taken if it is free and its record is still the given one.  That is awaited for a moment;
        otherwise a later call returns it.  A role in `keep` is never taken again, and its term may be over.
        """
        with self._changed:
            unwanted = [role for role, term in self._terms.items() if role not in take or term.is_over]
            dropped = [role for role in unwanted if role not in keep]
            for role in dropped:
                self._terms.pop(role).end()
            self._to_take = take
            awaited = {role for role in take if role not in self._terms and self.view.holder(role) is None}
            if dropped or awaited:
                self._is_due = True
                self._changed.notify_all()
                self._changed.wait_for(lambda: awaited <= self._terms.keys(), self._interval / 2)
            return dict(self._terms)

    def stop(self) -> None:
        """End all terms, and release their leases if the coordinator answers in time."""
        with self._changed:
            self.hold((), {})
            self._is_stopping = True
            self._changed.notify_all()
        if self._thread.is_alive():
            self._thread.join(self._seconds)

    def _run(self) -> None:
        is_last = False
        while not is_last:
            with self._changed:
                is_last, self._is_due = self._is_stopping, False
            started = time.monotonic()
            self._attempt(started)
            with self._changed:
                rest = started + self._interval - time.monotonic()
                self._changed.wait_for(lambda: self._is_due or self._is_stopping, rest)
        self._coordinator.close()

    def _attempt(self, started: float) -> None:
        try:
            self._renew(started)
            self._release_unused()
            self._take_wanted(started + self._interval)
        except Exception as error:
            message = self._redact(str(error) if isinstance(error, Unavailable) else describe(error))
            if not self.error:
                log.warning("The leases cannot be renewed. %s", message)
            self.error, self.failures = message, self.failures + 1
        else:
            if self.error:
                log.info("The leases are renewed again")
            self.error, self.failures = "", 0

    def _session_to_renew(self) -> Session:
        """Raises Unavailable if the hub is stuck, and another could take over."""
        silence, limit = time.monotonic() - self._heartbeat_at, STALL_LEASES * self._seconds
        if silence > limit and self.view.sessions.keys() - {self.session.node}:
            raise Unavailable(
                f"This hub has stored no heartbeat for over {limit:g} s, so it leaves its roles to the others. Unless "
                "it was frozen, check its disk and `crdtsync status`."
            )
        # The others do not hear it now, and would yield to it if it still claimed to hear more hubs than they do.
        return replace(self.session, reach=0) if silence > self._seconds else self.session

    def _renew(self, started: float) -> None:
        session = self._session_to_renew()
        self._coordinator.renew(session)
        view = self._coordinator.look()
        present = view.sessions.get(session.node)
        is_present = present is not None and present.id == session.id
        with self._changed:
            self.view, self._until = view, started + self._seconds * TERM_SHARE if is_present else 0
            for role, term in self._terms.items():
                if is_present and view.leases.get(role) == Lease(session.node, session.id, term.token):
                    term.extend(self._until)
                else:
                    term.end()

    def _release_unused(self) -> None:
        """That includes a lease which was taken although the answer was lost."""
        deadline = time.monotonic() + self._interval
        for role, lease in self.view.leases.items():
            if lease.session == self.session.id and role not in self._terms and time.monotonic() < deadline:
                self._coordinator.replace(role, replace(lease, session="", released=time.time()))

    def _take_wanted(self, deadline: float) -> None:
        """All nodes go in one order and stop at a lost race, so that rivals do not end up with half of the roles."""
        view = self.view
        for role, expected in sorted(self._to_take.items()):
            if role in self._terms or view.holder(role) is not None or view.leases.get(role, Lease()) != expected:
                continue
            token = token_after(expected.token, self.token_floor)
            if not self._coordinator.replace(role, Lease(self.session.node, self.session.id, token)):
                return
            with self._changed:
                self._terms[role] = Term(f"{self._name}/{role}", token, is_leased=True, until=self._until)
                self._changed.notify_all()
            if time.monotonic() >= deadline:  # the next renewal is due
                return
