"""The TLS files in use, polled every few seconds and reloaded when they change.

An invalid set never replaces a valid one. The error is counted and logged, the previous set stays in use, and the next
poll tries again. The files can therefore be replaced one at a time, in any order.

A node that finds its authority's key beside `tls_ca` renews its own certificate, at its start and at each poll.
"""

from __future__ import annotations

import datetime as dt
import logging
import math
import os
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from crdtsync.config import TLS_FILES, Config, ConnectConfig
from crdtsync.errors import CertificateError, CrdtsyncError, Revoked
from crdtsync.security.expiry import DAY, WARN_DAYS, authority_key, is_renewal_due
from crdtsync.security.identity import EDGE, Identity
from crdtsync.security.keypair import Material, Paths, load
from crdtsync.security.rejections import Rejections
from crdtsync.security.revocations import NodeCertificate, Revocations
from crdtsync.support.portable.files import is_world_readable
from crdtsync.support.portable.waits import waitable

log = logging.getLogger("crdtsync.security")
LOG_AFTER_FAILURES = 2  # consecutive polls that must find invalid files before an error is logged
DATES_HINT = "Renew the certificate or correct this machine's clock; no restart is needed."
RELOAD_INTERVAL = 10.0  # seconds between checks of whether the files have changed


class TlsFiles:
    """This process's certificate and key, and the CA that must have signed its peers' certificates.

    Thread-safe. `counters` has tls_reloads, tls_reloads_failed, tls_renewals, tls_renewals_failed, tls_expiry_warnings
    and tls_key_readable_by_others.
    """

    def __init__(
        self, paths: Paths, interval: float = RELOAD_INTERVAL, offline: bool = False, renews: bool = False
    ) -> None:
        """Load the files. `interval` is the seconds between polls after `start`. Raises CertificateError.

        `offline` is for a node that works without peers. It accepts files whose only fault is their dates, and every
        poll checks them again. Each handshake verifies the dates regardless. With `renews`, the certificate's file
        may be rewritten.
        """
        self.paths, self.counters = paths, Counter[str]()
        self.rejections, self.revocations = Rejections(), Revocations()
        self._refused = (b"", "")  # a certificate of ours that a peer has called revoked, and its words
        self.interval = interval
        self._lock = threading.Lock()  # serializes polls
        self._listeners: list[Callable[[], None]] = []
        self._error, self._warned = "", math.inf  # `_warned`: the threshold of the last expiry warning, in days
        self._failed_polls = 0  # consecutive
        self._renews, self.renewal_error = renews, ""
        if self._can_renew():  # first, since it may have expired while the node was stopped
            self._renew_if_due(load(paths, check_dates=False))
        self._seen = self._fingerprint()
        self.out_of_date = ""  # why the files were out of date when they were loaded, until a poll finds valid ones
        try:
            self._material = load(paths)
        except CertificateError as error:
            if not offline:
                raise
            self._material = load(paths, check_dates=False)
            self._error = self.out_of_date = error.message
            self._failed_polls = LOG_AFTER_FAILURES  # the same error is not logged again
            log.error("%s The node works offline meanwhile. %s", error.message, DATES_HINT)
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None
        self._check_key_mode()

    @classmethod
    def of(cls, config: Config | ConnectConfig, offline: bool = False, renews: bool = False) -> TlsFiles | None:
        """Load the files named in the settings, or return None if TLS is off. Raises CertificateError."""
        if not config.tls_cert:
            return None
        paths = Paths(*(str(Path(getattr(config, setting)).absolute()) for setting in TLS_FILES))
        return cls(paths, RELOAD_INTERVAL, offline, renews) if isinstance(config, Config) else cls(paths)

    @property
    def material(self) -> Material:
        """The certificates and key in use."""
        return self._material

    @property
    def identity(self) -> Identity:
        """The identity in the certificate. A reload cannot change it."""
        return self._material.identity

    def require(self, role: str, name: str | None = None) -> None:
        """Raise CertificateError unless the certificate is for this role, and this name if one is given."""
        mine = self.identity
        if mine.role != role or (name is not None and mine.name != name):
            wanted = str(Identity(role, name)) if name is not None else "an edge node" if role == EDGE else f"a {role}"
            raise CertificateError(f"tls_cert: {self.paths.tls_cert!r} is for {mine}, not for {wanted}.")

    # -- reloading
    def on_change(self, listener: Callable[[], None]) -> None:
        """Register a listener to call after each reload, on the polling thread. It must be quick and not raise."""
        self._listeners.append(listener)

    def forget(self, listener: Callable[[], None]) -> None:
        """Unregister a listener."""
        if listener in self._listeners:
            self._listeners.remove(listener)

    def start(self) -> None:
        """Start a thread that polls the files every `interval` seconds."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="crdtsync-tls", daemon=True)
            self._thread.start()

    def stop(self) -> None:
        """Stop polling. The loaded files remain usable."""
        self._stop.set()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()

    def _run(self) -> None:
        while not self._stop.wait(waitable(self.interval)):
            try:
                self.reload()
            except Exception:
                self.counters["internal_error"] += 1
                log.exception("Could not check the TLS files for changes. This is a bug in crdtsync.")

    def reload(self) -> bool:
        """Reload the files if they have changed, and return whether a new set is in use. Invalid files do not raise."""
        with self._lock:
            changed = self._reload_if_changed()
            if self._renew_if_due(self._material):
                changed |= self._reload_if_changed()
            self._warn_of_expiry()
        if changed:
            for listener in list(self._listeners):
                listener()
        return changed

    def _reload_if_changed(self) -> bool:
        seen = self._fingerprint()
        if seen == self._seen and not self._error:
            return False
        self._seen = seen
        try:
            found = load(self.paths)
            self._check_same_identity(found.identity)
        except CertificateError as error:
            self._reload_failed(error)
            return False
        self._error, self.out_of_date, self._failed_polls = "", "", 0
        old, self._material = self._material, found
        if (old.ca, old.cert, old.key) == (found.ca, found.cert, found.key):
            return False
        self._warned = math.inf
        self.counters["tls_reloads"] += 1
        log.info("Reloaded %s. The certificate of %s expires at %s.", self.paths, self.identity, self._expiry())
        self._check_key_mode()
        return True

    def _check_same_identity(self, identity: Identity) -> None:
        if identity != self.identity:
            raise CertificateError(f"tls_cert: {self.paths.tls_cert!r} is for {identity}, not for {self.identity}.")

    def _reload_failed(self, error: CertificateError) -> None:
        """Record a failed reload. The first failure is not logged, because the files may be partly replaced."""
        self._failed_polls += 1
        failures = self._failed_polls
        if failures == LOG_AFTER_FAILURES or (failures > LOG_AFTER_FAILURES and error.message != self._error):
            self.counters["tls_reloads_failed"] += 1
            log.error("Cannot reload the changed TLS files, so the previous ones stay in use: %s", error.message)
        self._error = error.message

    def _fingerprint(self) -> tuple[Any, ...]:
        """Return a value that changes whenever a file is modified or replaced."""
        return tuple(_file_fingerprint(getattr(self.paths, setting)) for setting in TLS_FILES)

    def _check_key_mode(self) -> None:
        """Warn if the key is world-readable. This is not an error, because some secret stores mount keys that way."""
        try:
            readable = is_world_readable(self.paths.tls_key)
        except OSError:
            return
        if readable:
            self.counters["tls_key_readable_by_others"] += 1
            log.warning("tls_key: %r is world-readable. Restrict it with chmod 600.", self.paths.tls_key)

    # -- revocation
    def note_revoked(self, material: Material, reason: str) -> None:
        """Record that a verified peer has refused these files as revoked. The list itself no longer reaches us."""
        if self._refused[0] != material.cert:
            log.error("This node is refused by its peers. %s %s", reason, Revoked.hint)
        self._refused = (material.cert, reason)

    def revoked(self) -> str:
        """Return why this node's own certificate is known to be revoked, or ""."""
        (refused, reason), cert = self._refused, self._material.cert
        return reason if refused == cert else self.revocations.refusal(NodeCertificate.of_pem(self.identity.name, cert))

    # -- renewal
    def _can_renew(self) -> bool:
        return self._renews and os.path.exists(authority_key(self.paths.tls_ca))

    def _renew_if_due(self, material: Material) -> bool:
        """Return whether the certificate's file has been renewed. A failure is logged once, and tried again."""
        if not is_renewal_due(material) or not self._can_renew():
            self.renewal_error = ""
            return False
        try:
            if Path(self.paths.tls_cert).read_bytes() != material.cert:
                return False  # somebody is replacing the files
            from crdtsync.security.invitations import load_authority
            from crdtsync.security.renewal import renew_file

            end = renew_file(Path(self.paths.tls_cert), load_authority(self.paths.tls_ca))
        except (CrdtsyncError, OSError) as error:
            reason = error.message if isinstance(error, CrdtsyncError) else f"{self.paths.tls_cert}: {error.strerror}."
            if reason != self.renewal_error:
                self.counters["tls_renewals_failed"] += 1
                log.warning("Cannot renew the certificate of %s. %s", material.identity, reason)
            self.renewal_error = reason
            return False
        self.renewal_error = ""
        self.counters["tls_renewals"] += 1
        log.info("Renewed the certificate of %s until %s.", material.identity, _date(end.timestamp()))
        return True

    # -- expiry
    def days_left(self) -> float:
        """Return the days until the certificate or its CA expires. Negative after expiry."""
        return (min(self._material.not_after, self._material.ca_not_after) - time.time()) / DAY

    def cut_off(self, linked: bool) -> str:
        """Return why these files isolate the node, or "". `linked`: the node has a link to a peer. Never blocks."""
        if self.days_left() <= 0:
            return f"The node's certificate or its CA expired at {self._expiry()}."
        if self._refused[0] == self._material.cert:
            return self._refused[1]
        return "" if linked else self.rejections.reason()

    def _warn_of_expiry(self) -> None:
        """Warn once at each of WARN_DAYS, and once at expiry."""
        left = self.days_left()
        passed = next((days for days in (0.0, *WARN_DAYS) if left <= days), None)
        if passed is None or passed >= self._warned:
            return
        self._warned = passed
        self.counters["tls_expiry_warnings"] += 1
        level = logging.ERROR if left <= WARN_DAYS[0] else logging.WARNING
        end = self._expiry()
        when = f"expires in {left:.1f} days, at {end}" if left > 0 else f"expired at {end}, so new connections fail"
        log.log(level, "The certificate of %s, or its CA, %s. See `crdtsync tls renew`.", self.identity, when)

    def _expiry(self) -> str:
        return _date(min(self._material.not_after, self._material.ca_not_after))

    def status(self) -> dict[str, Any]:
        """Return the certificate's details as plain values, for the status and metrics."""
        material = self._material
        return {
            "identity": material.identity.uri, "hosts": list(material.hosts), "issuer": material.issuer,
            "serial": material.serial, "not_after": _date(material.not_after),
            "ca_not_after": _date(material.ca_not_after), "days_left": round(self.days_left(), 2),
            "last_error": self._error, "ca_file": self.paths.tls_ca,
        }  # fmt: skip


def _file_fingerprint(path: str) -> tuple[int, ...]:
    try:
        found = os.stat(path)
    except OSError:
        return ()
    return found.st_ino, found.st_dev, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def _date(seconds: float) -> str:
    return dt.datetime.fromtimestamp(seconds, dt.UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
