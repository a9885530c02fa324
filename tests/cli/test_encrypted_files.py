"""`--encrypt-to` and `--identity` in the commands for backups, exports and imports."""

import json
import os

import pyrage
import pytest

from crdtsync import open as open_node
from crdtsync.errors import CannotDecrypt, ConfigError
from tests.cli.running import call
from tests.test_encryption import key_pair


@pytest.fixture
def public(tmp_path, monkeypatch):
    """The key of the file `identity` in the working directory.  There is also an `other`."""
    monkeypatch.chdir(tmp_path)
    key_pair(tmp_path / "other")
    return key_pair(tmp_path / "identity")


def plaintext(path):
    identity = pyrage.x25519.Identity.from_str(path.with_name("identity").read_text().split()[-1])
    return pyrage.decrypt(path.read_bytes(), [identity])


def ok(done):
    assert done.code == 0, done.err
    return done.out


@pytest.mark.long
def test_a_chain_of_encrypted_backups_is_restored(tmp_path, public):
    with open_node("store") as node:
        node.pncounter("stock").increment(12)
    full = json.loads(ok(call("backup", "create", "store", "b1.age", "--encrypt-to", public, "--output", "json")))
    assert plaintext(tmp_path / "b1.age").startswith(b"CRDTBKP1")
    assert full["bytes"] == os.path.getsize("b1.age")
    with open_node("store") as node:
        node.pncounter("stock").decrement()
    create = ("backup", "create", "store", "--encrypt-to", public)
    assert "--identity" in call(*create, "b2.age", "--since", "b1.age").err
    assert "may be a backup that the new one" in call(*create, "b1.age", "--force", "--since", full["token"]).err
    assert "incremental" in ok(call(*create, "b2.age", "--since", "b1.age", "--identity", "identity"))
    assert "incremental" in ok(call(*create, "b3.age", "--since", full["token"]))
    assert sorted(os.listdir()) == ["b1.age", "b2.age", "b3.age", "identity", "other", "store"]

    keys = ("--identity", "other", "--identity", "identity")
    assert "These 2 backups restore" in ok(call("backup", "verify", "b1.age", "b3.age", *keys))
    ok(call("backup", "restore", "b2.age", "b1.age", "restored", "--new-cluster", *keys))
    with open_node("restored") as node:
        assert node.pncounter("stock").value == 11


def test_a_wrong_key_or_a_cut_backup_restores_nothing(tmp_path, public):
    with open_node("store") as node, open_node("kept") as kept:
        node.bucket("default").set_many([f"k{n}" for n in range(100)], [os.urandom(8000) for _ in range(100)])
        kept.pncounter("stock").increment(5)
    ok(call("backup", "create", "store", "b.age", "--encrypt-to", public))
    (tmp_path / "cut.age").write_bytes((tmp_path / "b.age").read_bytes()[:-1])
    for arguments, message in (
        (["b.age"], "no identity file was given"),
        (["b.age", "--identity", "other"], "encrypted to another key"),
        (["cut.age", "--identity", "identity"], "cut short or damaged"),
    ):
        restored, verified = (
            call("backup", "restore", *arguments, "kept", "--force"),
            call("backup", "verify", *arguments),
        )
        assert (restored.code, verified.code) == (5, 5)
        assert message in restored.err
        assert message in verified.out
    with open_node("kept") as kept:
        assert (kept.pncounter("stock").value, kept.lwwregister("k1").value) == (5, None)


@pytest.mark.long
def test_a_running_node_is_backed_up_and_merged(tmp_path, public, run, directory):
    ok(run("incr", "stock", "3"))
    ok(run("backup", "create", str(directory), "b.age", "--encrypt-to", public))
    assert plaintext(tmp_path / "b.age").startswith(b"CRDTBKP1")
    merge = ("backup", "merge", "b.age", "--node", str(directory))
    assert "no identity file" in run(*merge).err
    assert "another key" in run(*merge, "--identity", "other").err
    assert "0 rows changed" in ok(run(*merge, "--identity", "identity"))


@pytest.mark.parametrize(
    ("name", "start"),
    [("e.age", b"{"), ("e.csv.gz.age", b"\x1f\x8b"), ("e.parquet.age", b"PAR1"), ("e.xlsx.age", b"PK")],
)
def test_an_encrypted_export_is_imported(tmp_path, public, run, name, start):
    ok(run("incr", "stock", "3"))
    ok(run("export", "--to", name, "--encrypt-to", public))
    assert plaintext(tmp_path / name).startswith(start)
    assert sorted(os.listdir()) == [name, "identity", "other"]
    ok(run("import", name, "--identity", "identity"))
    assert ok(run("get", "stock")).split()[-1] == "6"


def test_a_wrong_key_or_a_cut_export_imports_nothing(tmp_path, public, run):
    rows = "sku,text\n" + "".join(f"k{number},{'x' * 100}\n" for number in range(3000))
    whole = pyrage.encrypt(rows.encode(), [pyrage.x25519.Recipient.from_str(public)])
    (tmp_path / "t.csv.age").write_bytes(whole)
    (tmp_path / "cut.csv.age").write_bytes(whole[:-100])
    for arguments, message in (
        (["t.csv.age"], "no identity file was given"),
        (["t.csv.age", "--identity", "other"], "encrypted to another key"),
        (["cut.csv.age", "--identity", "identity"], "cut short or damaged"),
    ):
        done = run("import", *arguments, "--key-column", "sku")
        assert (done.code, message in done.err) == (5, True), done.err
    assert ok(run("keys")) == ""


def test_options_that_would_leave_plaintext_are_refused(public, run):
    assert "needs --encrypt-to" in run("export", "--to", "e.age").err
    assert "Omit --resume" in run("export", "--to", "e", "--resume", "p", "--encrypt-to", public).err
    assert "no public key" in run("export", "--to", "e", "--encrypt-to", "").err
    assert "missing" in run("import", "identity", "--identity", "missing").err
    assert sorted(os.listdir()) == ["identity", "other"]


def test_a_program_makes_and_merges_encrypted_backups(tmp_path, public):
    full, later = tmp_path / "full.bak.age", tmp_path / "later.bak.age"
    with open_node(tmp_path / "data") as node, open_node(tmp_path / "empty") as empty:
        node.pncounter("visits").increment(2)
        with pytest.raises(ConfigError, match="needs `encrypt_to`"):
            node.backup(full)
        node.backup(full, encrypt_to=public)
        node.pncounter("visits").increment(3)
        node.backup(later, since=full, encrypt_to=[public], identity="identity")
        assert plaintext(full) and plaintext(later)
        with pytest.raises(CannotDecrypt, match="another key"):
            empty.restore([full, later], identity=tmp_path / "other")
        empty.restore([full, later], identity=["other", "identity"])
        assert empty.pncounter("visits").value == 5
