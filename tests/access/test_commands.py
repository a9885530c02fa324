"""`crdtsync access` and `crdtsync audit` against a TLS node that runs the starter hub."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.cli.running import Done, call, started
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

WAIT = 60


class Site:
    def __init__(self, folder: Path) -> None:
        self.folder, self.addresses = folder, dict[str, str]()

    def tls(self, name: str) -> tuple[str, ...]:
        where = self.folder / "ca"
        return "--tls-ca", f"{where}/ca.crt", "--tls-cert", f"{where}/{name}.crt", "--tls-key", f"{where}/{name}.key"

    def by(self, name: str, *arguments: str) -> Done:
        """Run a command with a certificate."""
        return call(*arguments, "--node", self.addresses["admin"], *self.tls(name))

    def json(self, *arguments: str) -> Any:
        done = self.by("root", *arguments, "-o", "json")
        assert done.code == 0, done.err
        return json.loads(done.out)

    def sql(self, system: str, statement: str) -> list[Any]:
        with closing(sqlite3.connect(self.folder / f"example-{system}.db", isolation_level=None, timeout=30)) as db:
            return db.execute(statement).fetchall()


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    site = Site(folder := tmp_path_factory.mktemp("site"))
    assert call("tls", "ca", str(folder / "ca")).code == call("hub", "init", str(folder / "hub.toml")).code == 0
    for arguments in ("node a", "client alice", "client dana", "client root --operator", "client op --operator"):
        assert call("tls", *arguments.split(), "--ca", str(folder / "ca")).code == 0
    flags = "--hub", str(folder / "hub.toml"), "--admin", "127.0.0.1:0", *site.tls("a")
    with started(folder / "data", *flags) as process:
        site.addresses = process.addresses
        until(lambda: len(site.sql("shop", "SELECT * FROM items")) == 3, WAIT)
        assert site.by("alice", "access", "enable").code == 4
        assert "lock out" in site.by("root", "access", "enable").err
        assert site.by("root", "access", "user", "add", "root", "--role", "admin").code == 0
        assert site.by("root", "access", "enable").code == 0
        yield site
        assert site.by("root", "audit", "verify").code == 0
        assert process.end() == 0 and "Traceback" not in process.stderr, process.stderr


def test_a_user_who_may_only_read_products(site: Site) -> None:
    assert site.by("a", "set", "salary:1", "9").code == 0  # a node's certificate needs no role
    assert "has no role" in site.by("alice", "keys").err
    assert "alice may: read product:*" in site.by("root", "access", "user", "add", "alice", "--read", "product:").err
    assert site.by("alice", "keys").out.split() == ["product:A-1", "product:A-2", "product:B-1"]
    for denied in (("get", "salary:1"), ("set", "product:9", "x"), ("status",), ("hub", "status"), ("audit", "tail")):
        assert site.by("alice", *denied).code == 4, denied
    assert "default/salary:1" in site.by("root", "audit", "tail", "--user", "alice", "--outcome", "denied").out
    assert site.by("op", "status").code == 4


def test_a_token_replaces_the_certificates_user_until_it_is_revoked(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert site.by("root", "access", "user", "add", "ci", "--role", "monitor").code == 0
    token = site.by("root", "access", "token", "create", "ci", "--expires", "1h").out
    (tmp_path / "token").write_text(token)
    assert site.by("op", "members", "--token-file", str(tmp_path / "token")).code == 0
    (listed,) = site.json("access", "token", "list")
    assert listed["expires"] > listed["created"] and listed["id"] == token.split("_")[1]
    with monkeypatch.context() as patch:
        patch.setenv("CRDTSYNC_TOKEN", token)
        assert (site.by("root", "members").code, site.by("root", "keys").code) == (0, 4)
    assert site.by("root", "access", "token", "revoke", token).code == 0  # the token instead of its id
    assert "no token with this id" in site.by("root", "access", "token", "revoke", listed["id"]).err
    assert "revoked" in site.by("op", "members", "--token-file", str(tmp_path / "token")).err
    assert token.strip()[-64:] not in json.dumps(site.json("audit", "tail", "--limit", "1000"))


def test_the_hubs_actions_are_governed_and_audited(site: Site) -> None:
    site.sql("erp", "UPDATE products SET list_price = '185' WHERE sku = 'A-2'")
    site.sql("erp", "INSERT INTO products VALUES ('X', 'Bad', 'n/a', '')")
    until(lambda: site.json("hub", "conflicts", "list") and site.json("hub", "dlq", "list"), WAIT)
    conflict, letter = (site.json("hub", kind, "list")[0]["id"] for kind in ("conflicts", "dlq"))
    resolve = "hub", "conflicts", "resolve", conflict, "--value", "19.25", "--reason", "typo"
    assert site.by("root", "access", "user", "add", "dana", "--role", "hub-viewer").code == 0
    assert conflict in site.by("dana", "hub", "conflicts", "list").out
    assert site.by("dana", "hub", "why", "A-2").code == 0
    assert "hub.operate" in site.by("dana", *resolve).err
    assert site.by("root", "access", "user", "add", "dana", "--role", "hub-operator").code == 0
    assert site.by("dana", *resolve, "--wait", str(WAIT)).code == 0
    for arguments in (("pause", "shop"), ("resume", "shop"), ("backfill", "erp"), ("dlq", "replay", letter)):
        assert site.by("dana", "hub", *arguments).code != 4
    until(lambda: site.json("hub", "dlq", "list"), WAIT)
    assert site.by("dana", "hub", "dlq", "drop", "--system", "erp", "--yes").code == 0
    assert site.by("dana", "hub", "forget", "product", "A-1", "--yes", "--wait", "0").code != 4
    entries = site.json("audit", "tail", "--user", "dana", "--action", "hub.", "--outcome", "ok")
    assert list(dict.fromkeys(entry["action"].removeprefix("hub.") for entry in entries)) == [
        "resolve", "pause", "resume", "backfill", "replay", "drop", "forget",
    ]  # fmt: skip
    assert (entries[0]["target"], entries[0]["via"], entries[-1]["target"]) == (conflict, "certificate", "product")


def test_roles_are_created_changed_and_removed(site: Site) -> None:
    def rules() -> list[Any]:
        return [role["rules"] for role in site.json("access", "role", "list") if role["name"] == "till"]

    options = "--write", "sale:", "--in", "shop"
    assert site.by("root", "access", "role", "allow", "till", *options).code == 0
    assert rules() == [[{"action": "write", "bucket": "shop", "prefix": "sale:"}]]
    assert site.by("root", "access", "role", "disallow", "till", *options).code == 0
    assert rules() == [[]]
    assert site.by("root", "access", "role", "remove", "till").code == 0
    assert rules() == []
    assert "no wildcards" in site.by("root", "access", "role", "allow", "till", "--read", "sale:*").err
    assert "duration" in site.by("root", "access", "token", "create", "root", "--expires", "0").err


def test_verify_takes_its_earlier_output_as_anchors(site: Site, tmp_path: Path) -> None:
    anchors, reports = tmp_path / "anchors.json", site.json("audit", "verify")
    for text, code in ((json.dumps(reports), 0), (json.dumps([reports[0] | {"hash": "0"}]), 1), ("{", 5)):
        anchors.write_text(text)
        assert site.by("root", "audit", "verify", "--anchors", str(anchors)).code == code


def test_an_import_of_amounts_needs_only_to_write_its_counters(site: Site, tmp_path: Path) -> None:
    (tmp_path / "f.csv").write_text("key,type,value\nsold:1,gcounter,3\n")
    grant = ("access", "user", "add", "loader")
    assert site.by("root", *grant, "--write", "sold:").code == 0
    token = site.by("root", "access", "token", "create", "loader", "--expires", "1h").out
    (tmp_path / "token").write_text(token)
    load = ("import", str(tmp_path / "f.csv"), "--token-file", str(tmp_path / "token"))
    assert [site.by("op", *load).code for _ in range(2)] == [0, 5]
    assert site.by("root", "get", "sold:1", "--type", "gcounter").out == "3\n"
    (tmp_path / "f.csv").write_text("key,type,value\nbought:1,gcounter,3\n")
    assert "may not write 'bought:1'" in site.by("op", *load).err
    assert site.by("root", "access", "token", "revoke", token).code == 0
