"""`crdtsync tls` signs with an authority from another tool, or refuses it before it writes anything."""

from __future__ import annotations

import datetime as dt
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from crdtsync.security import invitations
from crdtsync.security.identity import NODE, Identity
from crdtsync.security.issue import Pair, issue, key_text, misnames, read_certificates, read_pair
from crdtsync.security.keypair import Paths, load
from tests.cli.running import Done, call
from tests.security.algorithms import KEYS

PEM = serialization.Encoding.PEM
OWN_IDENTIFIER = x509.SubjectKeyIdentifier(bytes(range(20)))


def foreign(*extensions: Any, kind: str = "P-256", signs: bool = True, parent: Pair | None = None) -> Pair:
    key, now = KEYS[kind](), dt.datetime.now(dt.UTC)
    name = x509.Name.from_rfc4514_string("CN=lower" if parent else "CN=shop")
    above, signer = read_pair(parent) if parent else (None, key)
    builder = x509.CertificateBuilder(above.subject if above else name, name, key.public_key(), 7)
    builder = builder.not_valid_before(now - dt.timedelta(1)).not_valid_after(now + dt.timedelta(900))
    builder = builder.add_extension(x509.BasicConstraints(True, None), True)
    builder = builder.add_extension(x509.KeyUsage(*[False] * 5, signs, True, False, False), True)
    for each in extensions:
        builder = builder.add_extension(each, False)
    return Pair(builder.sign(signer, hashes.SHA256()).public_bytes(PEM), key_text(key))


def install(folder: Path, ca: Pair) -> Paths:
    (folder / "ca.crt").write_bytes(ca.cert)
    (folder / "ca.key").write_bytes(ca.key)
    return Paths(*(str(folder / name) for name in ("ca.crt", "n1.crt", "n1.key")))


def install_node(folder: Path, ca: Pair, named: x509.AuthorityKeyIdentifier) -> Paths:
    """Install a node's certificate that names its authority in this way."""
    pair = issue(ca, Identity(NODE, "n1"), [], 300)
    [old] = read_certificates(pair.cert)
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), old.serial_number)
    builder = builder.not_valid_before(old.not_valid_before_utc).not_valid_after(old.not_valid_after_utc)
    for each in old.extensions:
        builder = builder.add_extension(named if each.oid == named.oid else each.value, each.critical)
    (folder / "n1.crt").write_bytes(builder.sign(read_pair(ca)[1], hashes.SHA256()).public_bytes(PEM))
    (folder / "n1.key").write_bytes(pair.key)
    return install(folder, ca)


def tls(folder: Path, *words: str) -> Done:
    return call("tls", *words, "--ca", str(folder))


@pytest.mark.parametrize("kind", ["P-256", "P-384", "RSA"])
@pytest.mark.parametrize("extensions", [[OWN_IDENTIFIER], [x509.SubjectKeyIdentifier(b"short")], []])
def test_any_key_identifier_works(tmp_path: Path, kind: str, extensions: list[Any]) -> None:
    ca = foreign(*extensions, kind=kind)
    paths = install(tmp_path, ca)
    for words in ("node", "n1"), ("renew", paths.tls_ca), ("renew", paths.tls_cert, "--days", "500"):
        assert tls(tmp_path, *words).code == 0 and load(paths).identity.name == "n1"
    site = invitations.site_certificate(ca, "leeds", invitations.signing_request(invitations.new_key()))
    assert not misnames(read_certificates(site.encode())[0], read_pair(ca)[0])


def test_an_authority_that_may_not_sign_is_refused(tmp_path: Path) -> None:
    install(tmp_path, foreign(signs=False))
    done = tls(tmp_path, "client", "shop")
    assert done.code and "none was written" in done.err and not list(tmp_path.glob("*shop*"))


def test_an_intermediate_authority_needs_its_chain(tmp_path: Path) -> None:
    root = foreign()
    lower = foreign(OWN_IDENTIFIER, parent=root)
    paths = install(tmp_path, lower)
    assert "append the certificates" in tls(tmp_path, "node", "n1").err
    Path(paths.tls_ca).write_bytes(lower.cert + root.cert)
    assert tls(tmp_path, "node", "n1").code == 0 and load(paths).identity.name == "n1"


def test_inspect_finds_a_wrong_key_identifier_and_a_renewal_corrects_it(tmp_path: Path) -> None:
    paths = install_node(tmp_path, foreign(OWN_IDENTIFIER), x509.AuthorityKeyIdentifier(bytes(20), None, None))
    done = call("tls", "inspect", paths.tls_ca, paths.tls_cert)
    assert done.code == 5 and "tls renew" in done.out
    assert tls(tmp_path, "renew", paths.tls_cert).code == 0
    assert call("tls", "inspect", paths.tls_ca, paths.tls_cert, paths.tls_key).code == 0


def test_an_authority_keeps_a_serial_number_that_a_certificate_names(tmp_path: Path) -> None:
    ca = foreign(OWN_IDENTIFIER)
    issuer = [x509.DirectoryName(read_pair(ca)[0].issuer)]
    paths = install_node(tmp_path, ca, x509.AuthorityKeyIdentifier(OWN_IDENTIFIER.digest, issuer, 7))
    done = tls(tmp_path, "renew", paths.tls_ca)
    assert done.code and paths.tls_cert in done.err and Path(paths.tls_ca).read_bytes() == ca.cert
    assert tls(tmp_path, "renew", paths.tls_cert).code == tls(tmp_path, "renew", paths.tls_ca).code == 0
    assert load(paths).identity.name == "n1"
