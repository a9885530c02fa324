"""Captures gRPC's TLS handshake errors from standard error, the only place where gRPC reports their cause.

Use this only in a process that crdtsync owns: it replaces file descriptor 2 with a pipe that a thread reads. Other
lines are forwarded with a prefix and escaped, because gRPC echoes the server name that a client requests, and line
breaks in that name could forge log lines. Python's `sys.stderr` bypasses the pipe and writes to the original
descriptor, so neither logging nor a final error message depends on the thread.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import sys
import threading
import time
from collections import Counter

from crdtsync.daemon.escape import safe

log = logging.getLogger("crdtsync.security")

VERBOSITY = "GRPC_VERBOSITY"
QUIET = "ERROR"  # crdtsync's own default, which child processes inherit
VERBOSE = "INFO"  # the level at which gRPC logs handshake failures, and little else
LINE = re.compile(rb"^([IWEF])\d{4} [\d:.]+ +\d+ [\w.]+:\d+\] (.*)$")
FAILED = b"Handshake failed with error"
WRONG_NAME = re.compile(rb"^No match found for server name: (.*)$")
LOG_INTERVAL = 10.0  # seconds between log lines for one kind of failure; every failure is counted
MARK = "stderr: "  # prefix of each forwarded line
LINE_BYTES_MAX = 4096  # longer lines are forwarded in pieces

# (text in OpenSSL's error, counter suffix, explanation). The first match wins.
HANDSHAKE_ERRORS = (
    (b"PEER_DID_NOT_RETURN_A_CERTIFICATE", "no_certificate", "the other side presented no certificate"),
    (b"WRONG_VERSION_NUMBER", "plaintext", "the other side is not using TLS"),
    (b"HTTP_REQUEST", "plaintext", "the other side is not using TLS"),
    (b"has expired", "expired", "the other side's certificate, or its CA's, has expired"),
    (b"issuer certificate", "wrong_ca", "the other side's certificate is not signed by a CA in tls_ca"),
    (b"self signed", "wrong_ca", "the other side's certificate is not signed by a CA in tls_ca"),
    (b"self-signed", "wrong_ca", "the other side's certificate is not signed by a CA in tls_ca"),
    (b"purpose", "wrong_role", "the other side's certificate is not valid for its role"),
    (b"ALERT_UNKNOWN_CA", "distrusted", "the other side does not trust the CA of our certificate"),
    (b"ALERT_CERTIFICATE_EXPIRED", "distrusted", "the other side reports that our certificate has expired"),
    (b"ALERT_BAD_CERTIFICATE", "distrusted", "the other side does not accept our certificate"),
    (b"ALERT_CERTIFICATE_UNKNOWN", "distrusted", "the other side does not accept our certificate"),
    (b"BAD_PACKET_LENGTH", "distrusted", "the other side aborted, possibly because it distrusts our certificate"),
)


class GrpcLog:
    """A context manager that captures gRPC's lines from standard error.

    Enter it before gRPC is imported: it raises gRPC's verbosity, unless the user has set a level other than QUIET.
    """

    def __init__(self) -> None:
        self.counters: Counter[str] = Counter()  # tls_handshakes_KIND
        self._logged_at: dict[str, float] = {}
        self._user_verbosity = os.environ.get(VERBOSITY, QUIET) != QUIET

    def __enter__(self) -> GrpcLog:
        if not self._user_verbosity:
            os.environ[VERBOSITY] = VERBOSE
        self._python, self._real = sys.stderr, os.dup(2)
        sys.stderr.flush()
        sys.stderr = open(self._real, "w", buffering=1, errors="backslashreplace", closefd=False)
        reading, writing = os.pipe()
        os.dup2(writing, 2)
        os.close(writing)
        self._thread = threading.Thread(target=self._run, args=(reading,), name="crdtsync-stderr", daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        os.dup2(self._real, 2)  # closes the pipe's last write end, which ends the thread
        self._thread.join(timeout=1.0)
        sys.stderr.close()
        sys.stderr = self._python
        os.close(self._real)

    def count_into(self, counters: Counter[str]) -> None:
        """Add the counts so far to `counters`, and count there from now on."""
        counters.update(self.counters)
        self.counters = counters

    def _run(self, reading: int) -> None:
        with open(reading, "rb") as lines:
            begins = True
            while line := lines.readline(LINE_BYTES_MAX):
                if not begins or not self.take(line.rstrip(b"\n")):
                    self._forward(line, begins)
                begins = line.endswith(b"\n")

    def _forward(self, line: bytes, begins: bool) -> None:
        """Forward a line, or a piece of a long one, to the original standard error."""
        text = safe(line.rstrip(b"\n").decode("utf-8", "backslashreplace"))
        end = "\n" if line.endswith(b"\n") else ""
        with contextlib.suppress(OSError):  # no reader, or a full disk: keep counting later lines
            os.write(self._real, f"{MARK if begins else ''}{text}{end}".encode())

    def take(self, line: bytes) -> bool:
        """Process a line from gRPC. Return False if the line should be forwarded instead."""
        found = LINE.match(line)
        if found is None:
            return False
        level, text = found[1], found[2]
        wrong_name = WRONG_NAME.match(text)
        if wrong_name is not None:
            name = wrong_name[1].decode("ascii", "backslashreplace")[:255]
            self._report("wrong_name", f"the other side requested {name!r}, which is not in our certificate")
        elif FAILED in text:
            self._report(*classify(text))
        else:
            # Drop lines that appear only because we raised the verbosity.
            return not self._user_verbosity and (level == b"I" or text.startswith(b"Log level INFO"))
        return True

    def _report(self, kind: str, explanation: str) -> None:
        self.counters["tls_handshakes_" + kind] += 1
        now = time.monotonic()
        if now - self._logged_at.get(kind, float("-inf")) >= LOG_INTERVAL:
            self._logged_at[kind] = now
            log.warning("A TLS handshake failed: %s.", explanation)


def classify(text: bytes) -> tuple[str, str]:
    """Classify a gRPC handshake error. Return its counter suffix and an explanation."""
    for marker, kind, explanation in HANDSHAKE_ERRORS:
        if marker in text:
            return kind, explanation
    return "other", text.partition(b"OPENSSL_internal:")[2].decode("ascii", "backslashreplace")[:200] or "unknown"
