"""`crdtsync tls`: issuing certificates, protecting key files, and finding problems with `inspect`."""

from __future__ import annotations

import errno
import fcntl
import json
import os
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import crdtsync as library
from crdtsync.cli.main import main
from crdtsync.security.identity import CLIENT, NODE, OPERATOR, Identity
from crdtsync.security.issue import make_authority
from crdtsync.security.keypair import Paths, load


@pytest.fixture
def pki(tmp_path: Path) -> Path:
    assert main(["tls", "ca", str(tmp_path / "pki")]) == 0
    return tmp_path / "pki"


def make(pki: Path, role: str, name: str, *more: str) -> int:
    return main(["tls", role, name, "--ca", str(pki), *more])


def paths(pki: Path, stem: str) -> Paths:
    return Paths(*(str(pki / name) for name in ("ca.crt", f"{stem}.crt", f"{stem}.key")))


def inspect(capsys: pytest.CaptureFixture[str], *files: Path) -> tuple[int, list[dict[str, object]]]:
    capsys.readouterr()
    status = main(["tls", "inspect", *map(str, files), "--output", "json"])
    return status, json.loads(capsys.readouterr().out)


def test_issued_certificates_work_for_nodes_and_clients(pki: Path) -> None:
    assert make(pki, "node", "n1", "--host", "127.0.0.1", "--host", "example.org") == 0
    assert make(pki, "client", "bob") == 0
    node, client = load(paths(pki, "n1")), load(paths(pki, "bob"))
    assert node.identity == Identity(NODE, "n1")
    assert {"127.0.0.1", "example.org"} <= set(node.hosts)
    assert client.identity == Identity(CLIENT, "bob")
    with library.open(None, listen="127.0.0.1:0", tls_ca=str(pki / "ca.crt"), tls_cert=str(pki / "n1.crt"),
                      tls_key=str(pki / "n1.key")) as opened:  # fmt: skip
        assert opened.name == "n1"


def test_keys_are_readable_only_by_their_owner(pki: Path) -> None:
    make(pki, "node", "n1")
    for key in ("ca.key", "n1.key"):
        assert stat.S_IMODE((pki / key).stat().st_mode) == 0o600


def test_certificate_named_ca_does_not_replace_the_ca(pki: Path, tmp_path: Path) -> None:
    before = {path.name: path.read_bytes() for path in pki.iterdir()}
    for role in ("node", "client"):
        assert make(pki, role, "ca", "--force") == 2
        assert make(pki, role, "ca", "--force", "--out", str(pki / ".." / pki.name)) == 2
    assert {path.name: path.read_bytes() for path in pki.iterdir()} == before
    assert make(pki, "node", "ca", "--out", str(tmp_path / "out")) == 0


def test_nothing_is_replaced_without_force(pki: Path, capsys: pytest.CaptureFixture[str]) -> None:
    make(pki, "node", "n1")
    before = {path.name: path.read_bytes() for path in pki.iterdir()}
    assert make(pki, "node", "n1") == 2
    assert main(["tls", "ca", str(pki)]) == 2
    assert "is there already" in capsys.readouterr().err
    assert {path.name: path.read_bytes() for path in pki.iterdir()} == before
    assert make(pki, "node", "n1", "--force") == 0
    assert (pki / "n1.crt").read_bytes() != before["n1.crt"]


def test_concurrent_commands_write_key_pairs_one_at_a_time(pki: Path) -> None:
    """Otherwise one command's key could end up next to the other's certificate."""
    lock = os.open(pki / ".crdtsync-tls.lock", os.O_CREAT)
    fcntl.flock(lock, fcntl.LOCK_EX)  # simulates another command holding the lock
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(make, pki, "node", "n1")
        with pytest.raises(TimeoutError):
            waiting.result(0.5)
        assert not (pki / "n1.key").exists()
        (pki / ".crdtsync-tls.lock").unlink()
        os.close(lock)
        assert waiting.result() == 0
    assert not list(pki.glob(".*"))
    load(paths(pki, "n1"))


@pytest.mark.parametrize("last", [1, 2])
def test_a_full_disk_leaves_the_old_pair(
    pki: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], last: int
) -> None:
    make(pki, "node", "n1")
    before = {path.name: path.read_bytes() for path in pki.iterdir()}
    syncs, fsync = iter(range(1, 9)), os.fsync

    def full(descriptor: int) -> None:
        if next(syncs) == last:
            raise OSError(errno.ENOSPC, "No space left on device")
        fsync(descriptor)

    monkeypatch.setattr("os.fsync", full)
    assert make(pki, "node", "n1", "--force") != 0
    assert "no room on the disk" in capsys.readouterr().err
    assert {path.name: path.read_bytes() for path in pki.iterdir()} == before


def test_directory_at_the_certificate_path_leaves_the_old_key(pki: Path) -> None:
    (pki / "n1.crt").mkdir()
    (pki / "n1.key").write_text("old")
    assert make(pki, "node", "n1", "--force") == 2
    assert (pki / "n1.key").read_text() == "old"


@pytest.mark.parametrize("ago", [1 / 86_400, 2])
def test_expired_ca_cannot_sign(pki: Path, capsys: pytest.CaptureFixture[str], ago: float) -> None:
    expired = make_authority("old", -ago)  # expired a second ago, or two days ago
    (pki / "ca.crt").write_bytes(expired.cert)
    (pki / "ca.key").write_bytes(expired.key)
    assert make(pki, "node", "n1") == 2
    err = capsys.readouterr().err
    assert f"{pki / 'ca.crt'} expired on 2" in err and "crdtsync tls ca" in err and "Traceback" not in err
    assert sorted(path.name for path in pki.iterdir()) == ["ca.crt", "ca.key"]


def test_ca_key_can_be_in_another_directory(pki: Path, tmp_path: Path) -> None:
    (pki / "ca.key").rename(tmp_path / "safe.key")
    assert make(pki, "node", "n1") == 1  # ca.key is missing
    assert make(pki, "node", "n1", "--ca-key", str(tmp_path / "safe.key"), "--out", str(tmp_path / "out")) == 0
    assert sorted(path.name for path in (tmp_path / "out").iterdir()) == ["n1.crt", "n1.key"]


@pytest.mark.parametrize(
    "arguments",
    [
        ("node", ""),
        ("node", "n" * 65),
        ("client", "a\0b"),
        ("node", "n1", "--host", "a b"),
        ("node", "n", "--days", "0"),
        ("node", "n", "--days", "nan"),
    ],
)
def test_invalid_arguments_are_rejected(
    pki: Path, arguments: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert make(pki, *arguments) == 2
    assert sorted(path.name for path in pki.iterdir()) == ["ca.crt", "ca.key"]
    assert "Traceback" not in capsys.readouterr().err


def test_path_like_names_are_escaped_in_file_names(pki: Path) -> None:
    assert make(pki, "client", "../../etc/passwd") == 0
    assert load(paths(pki, "%2E.%2F..%2Fetc%2Fpasswd")).identity == Identity(CLIENT, "../../etc/passwd")


def test_inspect_shows_identity_and_expiry(pki: Path, capsys: pytest.CaptureFixture[str]) -> None:
    make(pki, "node", "n1", "--host", "h.example", "--days", "10")
    status, rows = inspect(capsys, pki / "ca.crt", pki / "n1.crt", pki / "n1.key")
    assert status == 0
    assert [(row["kind"], row["problems"]) for row in rows] == [("ca", []), ("node", []), ("key", [])]
    node = rows[1]
    assert (node["name"], node["key_file"], node["signed_by"]) == ("n1", str(pki / "n1.key"), str(pki / "ca.crt"))
    assert "h.example" in node["hosts"] and node["notes"] == ["expires in 10.0 days"]  # type: ignore[operator]


def test_inspect_shows_the_role(pki: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert make(pki, "client", "shop") == make(pki, "client", "boss", "--operator") == 0
    assert load(paths(pki, "boss")).identity == Identity(OPERATOR, "boss")
    status, rows = inspect(capsys, pki / "ca.crt", pki / "shop.crt", pki / "boss.crt")
    assert (status, [(row["kind"], row["name"]) for row in rows[1:]]) == (0, [("client", "shop"), ("operator", "boss")])


def test_inspect_reports_mismatched_files(pki: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    make(pki, "node", "n1")
    make(pki, "client", "bob")
    main(["tls", "ca", str(tmp_path / "other")])
    (tmp_path / "odd.crt").write_text("nothing")
    status, rows = inspect(capsys, tmp_path / "other" / "ca.crt", pki / "n1.crt", pki / "bob.key", tmp_path / "odd.crt")
    assert status == 5
    assert [row["problems"] for row in rows] == [
        [],
        ["not signed by any of the CAs", "matches none of the private keys"],
        ["matches none of the certificates"],
        ["holds no PEM certificate or unencrypted private key"],
    ]


def test_inspect_prints_a_table(pki: Path, capsys: pytest.CaptureFixture[str]) -> None:
    os.chmod(pki / "ca.key", 0o644)
    capsys.readouterr()
    assert main(["tls", "inspect", str(pki / "ca.crt"), str(pki / "ca.key")]) == 0
    shown = capsys.readouterr().out
    assert "VERDICT" in shown and "good" in shown and "every user of this machine can read it" in shown
