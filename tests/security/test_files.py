"""The CA, certificate and key files: errors name the faulty setting, and only a valid set is reloaded."""

from __future__ import annotations

import datetime as dt
import logging
import os
import re
import ssl
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

import crdtsync
from crdtsync.errors import CertificateError, ConfigError
from crdtsync.security.expiry import DAY
from crdtsync.security.files import TlsFiles
from crdtsync.security.identity import CLIENT, NODE, Identity
from crdtsync.security.inspection import inspect
from crdtsync.security.issue import Pair, issue, make_authority, read_pair
from crdtsync.security.keypair import FILE_BYTES_MAX, Paths, load
from tests.security.support import agree, authority, client_pair, closing, node_pair, open_node, settings, write
from tests.system.integration.waiting import until


def test_valid_files_load(tmp_path: Path) -> None:
    material = load(write(tmp_path, node_pair("n1")))
    assert material.identity == Identity(NODE, "n1")
    assert set(material.hosts) == {"node.crdtsync", "n1.node.crdtsync", "127.0.0.1", "localhost"}
    assert 99 * DAY < material.not_after - time.time() < 101 * DAY < material.ca_not_after - time.time()
    assert load(write(tmp_path, client_pair("bob"))).identity == Identity(CLIENT, "bob")


@pytest.mark.parametrize(
    "given", [("tls_ca",), ("tls_cert",), ("tls_key",), ("tls_ca", "tls_cert"), ("tls_ca", "tls_key")]
)
def test_tls_settings_must_be_given_together(given: tuple[str, ...]) -> None:
    with pytest.raises(ConfigError) as caught:
        crdtsync.open(None, **dict.fromkeys(given, "/nowhere"))
    missing = {"tls_ca", "tls_cert", "tls_key"} - set(given)
    assert all(setting in caught.value.message.partition("missing")[2] for setting in missing)
    assert not any(setting in caught.value.message.partition("missing")[2] for setting in given)


# ---- invalid files and their error messages


def _without(setting: str) -> Callable[[Paths], None]:
    return lambda paths: os.unlink(getattr(paths, setting))


def _with_content(setting: str, text: bytes) -> Callable[[Paths], None]:
    def put(paths: Paths) -> None:
        Path(getattr(paths, setting)).write_bytes(text)

    return put


def _with_pair(pair: Pair) -> Callable[[Paths], None]:
    return lambda paths: [_with_content("tls_cert", pair.cert)(paths), _with_content("tls_key", pair.key)(paths), None][
        2
    ]


def _encrypted() -> bytes:
    key = serialization.load_pem_private_key(node_pair("n1").key, None)
    secret = serialization.BestAvailableEncryption(b"secret")
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, secret)


def _signed(*names: x509.GeneralName) -> Pair:
    """Return a certificate from the test CA with these subject alternative names."""
    ca, ca_key = read_pair(authority("test"))
    model = x509.load_pem_x509_certificate(node_pair("n1").cert)
    pair = node_pair("n1")
    key = serialization.load_pem_private_key(pair.key, None)
    builder = (
        x509.CertificateBuilder()
        .subject_name(model.subject)
        .issuer_name(ca.subject)
        .public_key(key.public_key())  # type: ignore[arg-type]
        .serial_number(1)
        .not_valid_before(model.not_valid_before_utc)
        .not_valid_after(model.not_valid_after_utc)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
    )
    return Pair(builder.sign(ca_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM), pair.key)


def _with_damaged_ca(setting: str, pattern: bytes, damaged: bytes) -> Callable[[Paths], None]:
    """Append a CA certificate to the file, with `pattern` replaced in its DER form."""

    def append(paths: Paths) -> None:
        der = ssl.PEM_cert_to_DER_cert(authority("other").cert.decode())
        with Path(getattr(paths, setting)).open("a") as file:
            file.write(ssl.DER_cert_to_PEM_cert(re.sub(pattern, damaged, der)))

    return append


def _with_a_default_spelled_out(paths: Paths) -> None:
    """OpenSSL reads "not critical" in an extension, which DER requires to be left out."""
    der = ssl.PEM_cert_to_DER_cert(Path(paths.tls_cert).read_text())
    Path(paths.tls_cert).write_text(ssl.DER_cert_to_PEM_cert(der.replace(b"\x01\x01\xff\x04", b"\x01\x01\x00\x04")))


NAME_NOT_TEXT = (b"\x0c\x05other", b"\x30\x05other")  # a SEQUENCE instead of a UTF8String
EXPIRY_NOT_A_DATE = (b"Z\x17\x0d[0-9]", b"Z\x17\x0dx")  # a letter in the second of two UTCTimes
URI = x509.UniformResourceIdentifier
MISTAKES = {
    "no ca": (_without("tls_ca"), r"tls_ca: '.*ca.crt' cannot be read: No such file"),
    "no cert": (_without("tls_cert"), r"tls_cert: '.*cert.crt' cannot be read: No such file"),
    "no key": (_without("tls_key"), r"tls_key: '.*cert.key' cannot be read: No such file"),
    "ca is no PEM": (_with_content("tls_ca", b"\xff\0garbage"), "tls_ca: .* holds no certificate in PEM form"),
    "ca is empty": (_with_content("tls_ca", b""), "tls_ca: .* holds no certificate"),
    "ca is a leaf": (_with_content("tls_ca", node_pair("n1").cert), "tls_ca: .* holds no CA certificate"),
    "ca with a damaged name": (_with_damaged_ca("tls_ca", *NAME_NOT_TEXT), "tls_ca: .* holds a damaged CA"),
    "ca with a damaged date": (_with_damaged_ca("tls_ca", *EXPIRY_NOT_A_DATE), "tls_ca: .* holds a damaged CA"),
    "chain with a damaged name": (_with_damaged_ca("tls_cert", *NAME_NOT_TEXT), "tls_cert: .* holds a damaged CA"),
    "cert is not DER": (_with_a_default_spelled_out, "tls_cert: .* is not encoded as RFC 5280 requires"),
    "cert is a key": (_with_content("tls_cert", node_pair("n1").key), "tls_cert: .* holds no certificate in PEM form"),
    "key is a cert": (_with_content("tls_key", node_pair("n1").cert), "tls_key: .* holds no private key"),
    "key of another": (
        _with_content("tls_key", node_pair("n1").key),
        "tls_key: .* does not belong to the certificate in",
    ),
    "key with password": (_with_content("tls_key", _encrypted()), "tls_key: .* is encrypted"),
    "file too large": (_with_content("tls_ca", b"#" * (FILE_BYTES_MAX + 1)), "tls_ca: .* is larger than"),
    "other ca": (_with_pair(node_pair("n1", "other")), "tls_cert: .* is not signed by an authority in .*ca.crt"),
    "expired": (_with_pair(node_pair("n1", days=-1)), "tls_cert: .* expired on "),
    "no identity": (_with_pair(_signed(x509.DNSName("n1"))), "tls_cert: .* must have one URI .*; it has none"),
    "two identities": (
        _with_pair(_signed(URI("crdtsync://node/n1"), URI("crdtsync://node/n2"))),
        "must have one URI .*crdtsync://node/n2",
    ),
    "no server name": (_with_pair(_signed(URI("crdtsync://node/n1"))), "lacks the DNS name node.crdtsync"),
    "name of another": (
        _with_pair(_signed(URI("crdtsync://node/n1"), x509.DNSName("node.crdtsync"), x509.DNSName("n2.node.crdtsync"))),
        "is for node 'n1', but lacks the DNS name n1.node.crdtsync",
    ),
    "client": (_with_pair(client_pair("bob")), "is for client 'bob', not for a node"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_each_invalid_file_raises_a_specific_error(tmp_path: Path, mistake: str) -> None:
    make, pattern = MISTAKES[mistake]
    paths = write(tmp_path / "tls", node_pair("n1"))
    make(paths)
    with pytest.raises(CertificateError, match=pattern):
        crdtsync.open(tmp_path / "store", listen="127.0.0.1:0", **settings(paths))
    assert not (tmp_path / "store").exists()


@pytest.mark.parametrize("key", [b"", node_pair("n1").key], ids=["alone", "beside a key"])
def test_inspection_reports_a_damaged_certificate(tmp_path: Path, key: bytes) -> None:
    paths = write(tmp_path, node_pair("n1"))
    _with_damaged_ca("tls_ca", b"\x0c\x05other", b"\x03\x05other")(paths)  # a BIT STRING instead of a UTF8String
    file = Path(paths.tls_ca)
    file.write_bytes(file.read_bytes() + key)
    problems = [problem for finding in inspect([file]) for problem in finding.problems]
    assert problems == ["holds a certificate that is damaged or of an unsupported kind"]


def test_inspection_notes_a_negative_serial_number(tmp_path: Path) -> None:
    paths = write(tmp_path, node_pair("n1"))
    version_then_serial = rb"(?s)(\xa0\x03\x02\x01\x02\x02.)."
    _with_damaged_ca("tls_ca", version_then_serial, b"\\1\x80")(paths)
    intact, negative = inspect([Path(paths.tls_ca)])
    assert intact.notes == []
    assert negative.notes == ["its serial number is not positive, so some programs refuse it"]


def test_node_name_must_match_the_certificate(tmp_path: Path) -> None:
    paths = write(tmp_path / "tls", node_pair("n1"))
    with pytest.raises(CertificateError, match="is for node 'n1', not for node 'n2'"):
        crdtsync.open(None, name="n2", **settings(paths))
    with crdtsync.open(tmp_path / "store", name="n1", **settings(paths)) as node:
        assert node.name == "n1"


def _intermediate(days: float = 50) -> tuple[Pair, Pair]:
    """Return a root CA and an intermediate CA that is valid for `days`."""
    key, root_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    now = dt.datetime.now(dt.UTC)
    made = []
    for subject, its_key, valid_days in (("root", root_key, 50), ("between", key, days)):
        name, issuer = (x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)]) for text in (subject, "root"))
        builder = x509.CertificateBuilder().subject_name(name).issuer_name(issuer).public_key(its_key.public_key())
        builder = builder.serial_number(x509.random_serial_number()).not_valid_before(now - dt.timedelta(days=1))
        builder = builder.not_valid_after(now + dt.timedelta(days=valid_days))
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        text = builder.sign(root_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        plain = serialization.NoEncryption()
        made.append(
            Pair(text, its_key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain))
        )
    return made[0], made[1]


def test_intermediate_cas_are_read_from_the_certificate_file(tmp_path: Path) -> None:
    root, intermediate = _intermediate()
    with closing([]) as nodes:
        for name in ("n1", "n2"):
            pair = issue(intermediate, Identity(NODE, name), [], 10)
            paths = write(tmp_path / name, Pair(pair.cert + intermediate.cert, pair.key))
            Path(paths.tls_ca).write_bytes(root.cert)
            nodes.append(open_node(paths, **({"join": nodes[0].address} if nodes else {})))
        agree(nodes)
        alone = write(tmp_path / "alone", pair)
        Path(alone.tls_ca).write_bytes(root.cert)
        with pytest.raises(CertificateError, match="is not signed by an authority"):
            load(alone)


def test_intermediate_ca_that_expires_first_sets_the_expiry(tmp_path: Path) -> None:
    root, intermediate = _intermediate(5)
    pair = issue(intermediate, Identity(NODE, "n1"), [], 10)
    for shown, trusted in ((intermediate.cert, b""), (intermediate.cert, intermediate.cert), (b"", intermediate.cert)):
        paths = write(tmp_path, Pair(pair.cert + shown, pair.key))
        Path(paths.tls_ca).write_bytes(root.cert + trusted)
        assert load(paths).ca_not_after - time.time() < 6 * DAY


# ---- reloading


def test_changed_files_are_reloaded(tmp_path: Path) -> None:
    files = TlsFiles(write(tmp_path, node_pair("n1")))
    observed: list[int] = []
    files.on_change(lambda: observed.append(1))
    assert not files.reload() and not observed
    fresh = node_pair("n1")
    write(tmp_path, fresh)
    assert files.reload() and observed == [1]
    assert files.material.cert == fresh.cert
    assert files.counters["tls_reloads"] == 1
    write(tmp_path, fresh)  # new files with the same content
    assert not files.reload() and observed == [1]
    files.forget(observed.clear)
    assert files.status()["last_error"] == ""


def test_mismatched_files_are_not_loaded(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    first = node_pair("n1")
    files = TlsFiles(write(tmp_path, first))
    second = node_pair("n1")
    (tmp_path / "cert.crt").write_bytes(second.cert)  # the first half of a rotation
    with caplog.at_level(logging.ERROR, "crdtsync.security"):
        assert not files.reload() and not caplog.records  # not logged yet: a rotation may be in progress
        for _ in range(3):
            assert not files.reload()
    assert files.material.cert == first.cert
    assert files.counters["tls_reloads_failed"] == 1 == len(caplog.records)
    assert "does not belong" in files.status()["last_error"] and "stay in use" in caplog.text
    (tmp_path / "cert.key").write_bytes(second.key)  # the second half
    assert files.reload()
    assert files.material.cert == second.cert
    assert files.status()["last_error"] == ""


@pytest.mark.parametrize(
    "pair", [node_pair("n2"), client_pair("n1"), node_pair("n1", "other"), node_pair("n1", days=-1)]
)
def test_reload_rejects_another_identity_or_an_invalid_certificate(tmp_path: Path, pair: Pair) -> None:
    first = node_pair("n1")
    files = TlsFiles(write(tmp_path, first))
    write(tmp_path, pair)
    assert not files.reload()
    assert files.material.cert == first.cert and files.identity == Identity(NODE, "n1")
    assert files.status()["last_error"]


def test_deleted_files_leave_the_loaded_certificate_in_use(tmp_path: Path) -> None:
    files = TlsFiles(write(tmp_path, node_pair("n1")))
    for path in tmp_path.iterdir():
        path.unlink()
    assert not files.reload()
    assert "cannot be read" in files.status()["last_error"]


def test_files_are_polled_in_the_background(tmp_path: Path) -> None:
    files = TlsFiles(write(tmp_path, node_pair("n1")), interval=0.01)
    files.start()
    try:
        write(tmp_path, node_pair("n1"))
        until(lambda: files.counters["tls_reloads"], what="the change is seen")
    finally:
        files.stop()


@pytest.mark.parametrize(("days", "level"), [(200, None), (29, logging.WARNING), (6, logging.ERROR)])
def test_approaching_expiry_is_logged(
    tmp_path: Path, days: int, level: int | None, caplog: pytest.LogCaptureFixture
) -> None:
    files = TlsFiles(write(tmp_path, node_pair("n1", days=days)))
    with caplog.at_level(logging.WARNING, "crdtsync.security"):
        files.reload()
        files.reload()
    assert [record.levelno for record in caplog.records] == ([level] if level else [])
    assert files.counters["tls_expiry_warnings"] == (1 if level else 0)
    assert days - 1 < files.status()["days_left"] <= days


def test_each_expiry_threshold_warns_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = TlsFiles(write(tmp_path, node_pair("n1", days=100)))
    observed = []
    for left in (99.0, 31.0, 30.0, 8.0, 7.0, 0.5, 0.0, -3.0):
        monkeypatch.setattr(files, "days_left", lambda left=left: left)
        files.reload()
        observed.append(files.counters["tls_expiry_warnings"])
    assert observed == [0, 0, 1, 1, 2, 2, 3, 3]


def test_world_readable_key_is_reported(tmp_path: Path) -> None:
    paths = write(tmp_path, node_pair("n1"))
    os.chmod(paths.tls_key, 0o644)
    assert TlsFiles(paths).counters["tls_key_readable_by_others"] == 1


def test_certificate_does_not_outlive_its_ca(tmp_path: Path) -> None:
    pair = issue(authority("test"), Identity(NODE, "n1"), [], 36_000)
    material = load(write(tmp_path, pair))
    assert material.not_after == material.ca_not_after


@pytest.mark.parametrize("name", ["old", "test"])
def test_expiry_ignores_a_ca_that_is_not_in_the_chain(tmp_path: Path, name: str) -> None:
    old, paths = make_authority(name, 5), write(tmp_path, node_pair("n1"))
    new = authority("test").cert
    for both in (old.cert + new, new + old.cert):
        Path(paths.tls_ca).write_bytes(both)
        files = TlsFiles(paths)
        files.reload()
        assert files.days_left() > 99 and not files.counters["tls_expiry_warnings"]
        assert files.material.ca_not_after - time.time() > 364 * DAY
    pair = node_pair("n1")
    write(tmp_path, Pair(pair.cert + old.cert, pair.key))  # a root CA in the certificate file is ignored
    assert load(paths).ca_not_after - time.time() > 364 * DAY
    write(tmp_path, issue(old, Identity(NODE, "n1"), [], 3))
    Path(paths.tls_ca).write_bytes(old.cert + new)
    assert load(paths).ca_not_after - time.time() < 6 * DAY
