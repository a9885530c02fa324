"""An edge node whose certificate is out of date works offline, and links by itself once that is put right."""

from __future__ import annotations

import datetime as dt
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

import crdtsync
from crdtsync.errors import CertificateError, Offline
from crdtsync.security.issue import Pair
from tests.security.support import QUICK, authority, edge_pair, node_pair, open_node, reloading_every, settings, write
from tests.system.integration.waiting import until

DAY = 86_400
ROLES = {"till": {"write": ["shop"]}}
EXPIRED, EARLY = (-365 * DAY, -DAY), (30 * DAY, 395 * DAY)


def redated(pair: Pair, seconds: tuple[float, float]) -> bytes:
    """Return the certificate, valid between these two times from now."""
    old = x509.load_pem_x509_certificate(pair.cert)
    begin, end = (dt.datetime.now(dt.UTC) + dt.timedelta(seconds=each) for each in seconds)
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, begin, end, list(old.extensions))
    key: Any = serialization.load_pem_private_key(authority("test").key, None)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


class Till:
    def __init__(self, folder: Path, server: str) -> None:
        self._folder, self._server = folder, server
        self.pair = edge_pair("17", "till")
        self.install()

    def install(self) -> None:
        self.files = write(self._folder / "17", self.pair)

    def open(self) -> crdtsync.Node:
        given: Any = QUICK | settings(self.files) | {"close_timeout": 0.05}
        with reloading_every():
            return crdtsync.open(self._folder / "data", role="edge", join=self._server, **given)


@pytest.mark.long
@pytest.mark.parametrize(
    ("file", "dates", "reason"),
    [("tls_cert", EXPIRED, "expired"), ("tls_cert", EARLY, "not valid before"), ("tls_ca", EXPIRED, "CA")],
)
def test_it_sells_offline_and_links_after_a_renewal(
    tmp_path: Path, file: str, dates: tuple[float, float], reason: str
) -> None:
    with open_node(write(tmp_path / "a", node_pair("a")), edge_roles=ROLES) as server:
        device = Till(tmp_path, server.address)
        device.open().close()
        pair = device.pair if file == "tls_cert" else authority("test")
        Path(getattr(device.files, file)).write_bytes(redated(pair, dates))
        with device.open() as till:
            till.bucket("shop").pncounter("sold").increment()
            assert till.health().ready
            assert reason in till.status()["tls"]["last_error"]
            until(lambda: till.status()["unreachable"], what="a dial has failed")
            with pytest.raises(Offline, match=f"tls_cert.*{reason}"):
                till.sync_now(timeout=0)
            device.install()
            until(lambda: server.bucket("shop").get("sold") == 1, what="the sale has arrived")
            assert till.status()["tls"]["last_error"] == ""


@pytest.mark.long
def test_it_links_when_the_clock_reaches_the_certificates_dates(tmp_path: Path) -> None:
    with open_node(write(tmp_path / "a", node_pair("a")), edge_roles=ROLES) as server:
        device = Till(tmp_path, server.address)
        device.open().close()
        Path(device.files.tls_cert).write_bytes(redated(device.pair, (2, DAY)))
        with device.open() as till:
            till.bucket("shop").pncounter("sold").increment()
            until(lambda: server.bucket("shop").get("sold") == 1, what="the sale has arrived")
            until(lambda: not till.status()["tls"]["last_error"], what="the error is gone")


def test_a_first_open_still_fails_at_once(tmp_path: Path) -> None:
    device = Till(tmp_path, "127.0.0.1:1")
    Path(device.files.tls_cert).write_bytes(redated(device.pair, EXPIRED))
    with pytest.raises(CertificateError, match="expired"):
        device.open()
