"""A node that has its authority's key renews its certificate. Any other has a warning with a command that does."""

from __future__ import annotations

import errno
import shlex
import tempfile
import time
from functools import cache
from pathlib import Path

import pytest

import crdtsync
from crdtsync.errors import CertificateError
from crdtsync.security import invitations
from crdtsync.security.expiry import DAY
from crdtsync.security.files import TlsFiles
from crdtsync.security.identity import EDGE, NODE, Identity
from crdtsync.security.issue import Pair, issue, make_authority, read_certificates
from crdtsync.security.keypair import Paths, load
from crdtsync.security.renewal import renew_file
from crdtsync.security.revocations import NodeCertificate
from crdtsync.security.selftest import handshake, server_context
from tests.cli.running import call
from tests.security.support import agree, authority, issued_ago, node_pair, open_node, write
from tests.system.integration.waiting import until


def install(folder: Path, ca: Pair, pair: Pair, *, has_key: bool) -> Paths:
    paths = write(folder, pair)
    Path(paths.tls_ca).write_bytes(ca.cert)
    if has_key:
        (folder / "ca.key").write_bytes(ca.key)
    return paths


def follow(node: crdtsync.Node, ca_folder: Path) -> None:
    """Run the command in the node's only warning."""
    [warning] = node.warnings()
    words = shlex.split(warning.remedy.rpartition(": crdtsync ")[2])
    done = call(*(str(ca_folder) if word == "DIR" else word for word in words))
    assert done.code == 0, done.err
    assert node.tls is not None
    node.tls.reload()


@pytest.mark.parametrize("days", [-3, 2, 50])
def test_a_node_renews_its_certificate_at_its_start(tmp_path: Path, days: int) -> None:
    old = node_pair("n1", days=days)
    paths = install(tmp_path, authority("test"), old, has_key=True)
    Path(paths.tls_cert).chmod(0o640)
    with open_node(paths) as node:
        status = node.status()
    assert status["tls"]["days_left"] > 360 and not status["warnings"] and status["counters"]["tls_renewals"] == 1
    [before], [after] = read_certificates(old.cert), read_certificates(Path(paths.tls_cert).read_bytes())
    assert (after.subject, list(after.extensions)) == (before.subject, list(before.extensions))
    assert Path(paths.tls_key).read_bytes() == old.key and Path(paths.tls_cert).stat().st_mode & 0o777 == 0o640


def test_a_running_node_renews_once_it_has_the_key_and_peers_accept_that(tmp_path: Path) -> None:
    ca = authority("test")
    with issued_ago(363):
        paths = install(tmp_path / "n1", ca, node_pair("n1", days=2), has_key=False)
    with open_node(paths) as node:
        assert [(each.cause, each.reason) for each in node.warnings()] == [("certificate", "node")]
        (tmp_path / "n1/ca.key").write_bytes(authority("test").key)
        until(lambda: not node.warnings(), what="the certificate is renewed")
        with open_node(write(tmp_path / "n2", node_pair("n2")), join=node.address) as peer:
            peer.gcounter("sales").increment()
            agree([node, peer])


@pytest.mark.parametrize("whose", ["node", "authority"])
@pytest.mark.parametrize(
    ("lifetime", "left", "warns"),
    [(1, 0.3, False), (1, 0.05, True), (90, 29, False), (365, 29, True), (3650, 31, False)],
)
def test_the_warning_scales_with_the_lifetime(
    tmp_path: Path, whose: str, lifetime: float, left: float, warns: bool
) -> None:
    ca = authority("test")
    with issued_ago(lifetime - left):
        ca = make_authority("aged", left) if whose == "authority" else ca
        pair = issue(ca, Identity(NODE, "n1"), [], left)
    with open_node(install(tmp_path, ca, pair, has_key=False)) as node:
        assert [each.reason for each in node.warnings()] == [whose] * warns


def test_files_stay_as_they_are_if_nothing_is_due_or_they_are_not_a_nodes(tmp_path: Path) -> None:
    for days, renews in (100, True), (2, False):
        pair = node_pair("n1", days=days)
        paths = install(tmp_path, authority("test"), pair, has_key=True)
        assert not TlsFiles(paths, renews=renews).reload() and Path(paths.tls_cert).read_bytes() == pair.cert


@pytest.mark.parametrize("fault", ["other key", "read-only folder"])
def test_a_renewal_that_fails_is_in_the_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    def refuse(**_: object) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    paths = install(tmp_path, authority("test"), node_pair("n1", days=2), has_key=True)
    if fault == "other key":
        (tmp_path / "ca.key").write_bytes(authority("other").key)
    else:
        monkeypatch.setattr(tempfile, "mkstemp", refuse)
    with open_node(paths) as node:
        assert node.tls is not None and not node.tls.reload()
        [warning] = node.warnings()
        assert ("is not the unencrypted key" if fault == "other key" else "Read-only") in warning.text
        assert node.tls.counters["tls_renewals_failed"] == 1 and node.health().ready


@pytest.mark.parametrize("has_key", [False, True])
def test_the_commands_in_the_warnings_renew_the_authority_and_then_the_node(tmp_path: Path, has_key: bool) -> None:
    with issued_ago(345):
        ca = make_authority("short", 20)
        paths = install(tmp_path / "a node", ca, issue(ca, Identity(NODE, "n1"), [], 365), has_key=has_key)
    behind = install(tmp_path / "pki", ca, issue(ca, Identity(NODE, "n2"), [], 365), has_key=False)
    vault = Path(install(tmp_path / "vault", ca, node_pair("unused"), has_key=True).tls_ca).parent
    with open_node(paths, reload_interval=100) as node:
        assert [each.reason for each in node.warnings()] == ["authority"]
        follow(node, vault)
        if not has_key:
            refused = call("tls", "renew", paths.tls_cert, "--ca", str(vault))
            assert refused.code and call(*shlex.split(refused.err.rpartition(": crdtsync ")[2])).code == 0
            follow(node, vault)
        assert not node.warnings() and node.status()["tls"]["days_left"] > 360
        with open_node(behind, join=node.address) as peer:  # it has only the files from before
            agree([node, peer])


def test_a_renewal_lifts_no_revocation(tmp_path: Path) -> None:
    paths = write(tmp_path, node_pair("n1", days=-3))
    before = NodeCertificate.of_pem("n1", Path(paths.tls_cert).read_bytes())
    renew_file(Path(paths.tls_cert), authority("test"))
    assert NodeCertificate.of_pem("n1", load(paths).cert) == before and before.issued < time.time() - 2 * DAY


def aged(days: float, left: float) -> Pair:
    with issued_ago(days):
        return issue(make_old_authority(), Identity(NODE, "n1"), ["localhost"], left)


@cache
def make_old_authority() -> Pair:
    with issued_ago(2000):
        return make_authority("old", 3650)


def span(file: str) -> float:
    [certificate] = read_certificates(Path(file).read_bytes())
    return (certificate.not_valid_after_utc - certificate.not_valid_before_utc).total_seconds() / DAY


@pytest.mark.parametrize(("age", "left"), [(612, 59), (1500, -3), (700, 277)])  # the last is too long already
def test_a_node_keeps_its_certificate_short_enough_for_safari(tmp_path: Path, age: int, left: int) -> None:
    paths = install(tmp_path, make_old_authority(), aged(age, left), has_key=True)
    with open_node(paths) as node:
        assert node.tls is not None and not node.tls.reload() and node.status()["tls"]["days_left"] > 360
    assert span(paths.tls_cert) < 825


def test_a_start_that_has_moved_lifts_no_revocation(tmp_path: Path) -> None:
    paths = install(tmp_path, make_old_authority(), aged(900, 2), has_key=False)
    before = NodeCertificate.of_pem("n1", Path(paths.tls_cert).read_bytes())
    for days in 365, 600, 824:
        renew_file(Path(paths.tls_cert), make_old_authority(), days)
        material = load(paths)
        assert span(paths.tls_cert) < 825 and NodeCertificate.of_pem("n1", material.cert) == before
        server = server_context(material.ca.decode(), True)
        server.load_cert_chain(paths.tls_cert, paths.tls_key)
        assert NodeCertificate.of_details(handshake(material.dialling, server)["server"]) == before


def test_a_user_may_ask_for_more_days_than_safari_allows(tmp_path: Path) -> None:
    pki, file = str(tmp_path), str(tmp_path / "n1.crt")
    call("tls", "ca", pki)
    assert "Safari" in call("tls", "node", "n1", "--ca", pki, "--host", "localhost", "--days", "825").err
    assert call("tls", "renew", file, "--ca", pki, "--days", "2000").code == 0 and span(file) > 2000
    assert "Safari" in call("tls", "inspect", file).out
    assert call("tls", "renew", file, "--ca", pki).code == 0 and span(file) < 825


def test_each_renewal_has_a_serial_number_of_its_own(tmp_path: Path) -> None:
    ca = make_authority("short", 20)
    paths = install(tmp_path, ca, issue(ca, Identity(NODE, "n1"), [], 5), has_key=False)
    for file in Path(paths.tls_ca), Path(paths.tls_cert):
        serials = {read_certificates(file.read_bytes())[0].serial_number}
        for days in 10, 15:
            renew_file(file, ca, days + 20 * (file.name == "ca.crt"))
            serials.add(read_certificates(file.read_bytes())[0].serial_number)
        assert len(serials) == 3 and load(paths).identity.name == "n1"


def test_a_site_and_an_edge_node_keep_their_rights(tmp_path: Path) -> None:
    ca, file = make_authority("short", 20), tmp_path / "file"
    site = invitations.site_certificate(ca, "leeds", invitations.signing_request(invitations.new_key())).encode()
    edge = issue(ca, Identity(EDGE, "t1", "till"), [], 5)
    file.write_bytes(authority("other").cert + ca.cert)
    renew_file(file, ca)
    assert file.read_bytes().startswith(authority("other").cert)
    renewed = Pair(file.read_bytes().removeprefix(authority("other").cert), ca.key)
    for text, days in (site, 3650), (edge.key + edge.cert, 365):
        file.write_bytes(text)
        assert round((renew_file(file, renewed).timestamp() - time.time()) / DAY) == days
        assert list(read_certificates(file.read_bytes())[0].extensions) == list(read_certificates(text)[0].extensions)
    assert file.read_bytes().startswith(edge.key)


def test_what_cannot_be_renewed(tmp_path: Path) -> None:
    ca, file = authority("test"), tmp_path / "file"
    invitation = invitations.new_token(ca, "leeds", "127.0.0.1:1", "office", 60).credentials()[2]
    impostor = issue(make_authority("test", 365), Identity(NODE, "n1"), [], 2).cert
    for text in (invitation, impostor, b"nothing", ca.key):
        file.write_bytes(text)
        with pytest.raises(CertificateError, match="has no certificate that"):
            renew_file(file, ca)
        assert file.read_bytes() == text
    file.write_bytes(node_pair("n1").cert)
    with pytest.raises(CertificateError, match="already valid"):
        renew_file(file, ca, days=5)
