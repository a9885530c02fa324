"""An invitation works once and only with its office, and a join that fails changes nothing."""

import re
import shlex
import socket
import time

import pytest
from msgspec.structs import replace

import crdtsync
from crdtsync.access import guard_of
from crdtsync.config import Config
from crdtsync.daemon.sites import directory
from crdtsync.errors import ConfigError, CrdtsyncError, InvitationRefused, Unreachable
from crdtsync.hub.store import sites
from crdtsync.security.invitations import Token, load_authority, new_token
from crdtsync.transport import enrolment
from tests.cli.running import call
from tests.hub.helpers import until
from tests.hub.invitations.office import Office, succeed
from tests.hub.whole_databases.databases import SQLite, has
from tests.web.hub_world import token_for


def is_refused(office, token, words, name="leeds", url=""):
    before = sites.load_all(office.store)
    with pytest.raises(CrdtsyncError, match=words) as caught:
        office.join(token, name, url)
    assert sites.load_all(office.store) == before
    assert not list(office.folder.glob(f"{name}*"))
    return str(caught.value)


def test_a_site_gets_its_rows_and_restarts_with_or_without_the_token(office):
    token = office.invite()
    site = office.run_site(token)
    has(SQLite(office.folder / "leeds.db"), "SELECT name, quantity FROM stock", [("Tea", 100)])
    assert (site.node.name, site.node.address, site.roles) == ("leeds", "", ["leeds"])
    assert (office.folder / "leeds/site/node.key").stat().st_mode & 0o077 == 0
    assert site.node.buckets() == ["~site-leeds", "~site-leeds.log"] and list(office.node.members()) == ["office"]
    office.close()
    assert office.join(token) == office.join(None) == office.join(None, url=None)


def test_tokens_that_are_replaced_altered_used_or_withdrawn(office):
    earlier, token = office.invite(), office.invite()
    is_refused(office, earlier, "replaced by a later one")
    for place in range(0, len(token), 37):
        is_refused(office, token[:place] + ("A" if token[place] != "A" else "B") + token[place + 1 :], "altered")
        is_refused(office, token[: place + 1], "incomplete")
    office.join(f"{token[:70]}\n {token[70:]}")
    is_refused(office, token, "has been used", name="other")
    token = office.invite("york")
    sites.save(office.store, replace(office.site("york"), state="removed"))
    is_refused(office, token, "withdrawn", name="york")


def test_the_office_refuses_an_expired_token_whatever_the_sites_clock_says(office):
    office.invite()
    token = new_token(load_authority(str(office.certs / "ca.crt")), "leeds", office.node.address, "office", -60)
    sites.save(office.store, replace(office.site(), invitation=token.id))
    is_refused(office, token.encode(), "expired on")
    assert "clock" in is_refused(office, replace(token, expires=time.time() + 60).encode(), "office")


@pytest.mark.parametrize("server", ["other authority", "other node", "no TLS", "client port"])
@pytest.mark.long
def test_another_server_at_the_address(office, server):
    certs = office.certs if server == "other node" else office.folder / "others"
    name = "stranger" if server == "other node" else "office"
    call("tls", "ca", str(certs))
    succeed("tls", "node", name, "--ca", certs)
    tls = {"tls_ca": f"{certs}/ca.crt", "tls_cert": f"{certs}/{name}.crt", "tls_key": f"{certs}/{name}.key"}
    with crdtsync.open(None, listen="127.0.0.1:0", **({} if server == "no TLS" else tls)) as other:
        address = office.server.address if server == "client port" else other.address
        is_refused(office, office.invite("leeds", "--address", address), "is not the office")


@pytest.mark.long
def test_a_wrong_database_or_a_closed_port_leaves_the_token_valid(office):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        closed = f"127.0.0.1:{reserved.getsockname()[1]}"
        is_refused(office, office.invite("leeds", "--address", closed), "does not answer")
        token = office.invite()
        for url, words in {
            None: "needs the URL",
            "erp": "--database takes a URL",
            "delta:///lake": "--database takes a URL",
            f"postgresql://till:hunter22@{closed}/erp": "Cannot read the tables",
            f"mariadb://till:hunter22@{closed}/erp": "Cannot read the tables",
            f"sqlite:///{office.folder}/missing/till.db": "missing",
            f"sqlite:///{office.file}": "not a database",
            office.database.url: "the hub has as the system erp",
        }.items():
            assert "hunter22" not in is_refused(office, token, words, url=url)
    office.join(token)
    assert office.site().state == "joined"


@pytest.mark.parametrize("step", [directory.KEY, directory.AUTHORITIES, directory.MEMBERSHIP])
@pytest.mark.long
def test_an_interrupted_join_can_be_repeated(office, monkeypatch, step):
    token, write = office.invite(), directory.write_atomically

    def write_until_step(path, *arguments):
        if path.name == step:
            raise KeyboardInterrupt
        write(path, *arguments)

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(directory, "write_atomically", write_until_step)
        office.join(token)
    assert office.run_site(token).node.online


@pytest.mark.long
def test_a_second_invitation_is_only_for_the_same_site(office):
    office.join(office.invite())
    first, token = office.site(), office.invite()
    is_refused(office, token, "not the database that it has used", name="other")
    with pytest.raises(InvitationRefused, match="has another node"):
        office.join(office.invite("york"))
    office.join(token, url=None)
    assert (
        (office.folder / "leeds/site/node.crt").read_text() == office.site().certificates[-1] != first.certificates[-1]
    )
    with pytest.raises(ConfigError, match="joined with a sqlite database"):
        office.join(None, url="mysql://till@127.0.0.1/erp")


@pytest.mark.long
def test_a_removed_sites_name_gets_a_new_system(office):
    office.join(office.invite())
    sites.save(office.store, replace(office.site(), state="removed"))
    until(lambda: not sites.load_file(office.store).sites)
    assert list(office.hub.config.systems) == ["erp"]
    site = office.run_site(office.invite(), "again")
    assert (site.node.name, site.config.systems["leeds_2"].nodes) == ("leeds", ["leeds"])


def test_neither_certificate_serves_a_client(office, monkeypatch):
    token = Token.decode(office.invite())
    office.join(token.encode())
    for name, data in zip(("ca.crt", "node.key", "node.crt"), token.credentials(), strict=True):
        (office.folder / name).write_bytes(data)
    for folder in (office.folder, office.folder / "leeds/site"):
        tls = {"tls_ca": f"{folder}/ca.crt", "tls_cert": f"{folder}/node.crt", "tls_key": f"{folder}/node.key"}
        with pytest.raises(CrdtsyncError, match=r"must have one URI|only for replication"):
            crdtsync.connect(office.server.address, **tls).buckets()
    calls = []
    monkeypatch.setattr(enrolment, "ENROL", "for-members")
    with office.node.answer("for-members", lambda *call: calls.append(call) or b""), pytest.raises(Unreachable):
        enrolment.call_office(token, b"", Config(), 20)
    assert not calls


@pytest.mark.long
def test_invite_says_what_the_office_lacks(tmp_path, monkeypatch):
    with Office(tmp_path) as office:
        advice = office.start(has_tls=False).command("invite", "leeds").err
        office.close()
        office.certs.rename(tmp_path / "unused")
        monkeypatch.chdir(tmp_path)
        for command in re.findall("`crdtsync (.*?)`", advice):
            succeed(*shlex.split(command.replace("HOST", "127.0.0.1")))
        assert "--node DIR" in call("hub", "invite", "leeds").err
        office.start()
        assert "--advertise HOST:7400" in call("hub", "invite", "leeds").err
        (office.certs / "ca.key").unlink()
        for arguments, words in {
            ("leeds",): f"to {office.certs}/ca.key",
            ("erp",): "has the name erp already",
            ("office",): "has the name office already",
            ("a/b",): "Choose another name",
            ("leeds", "--where", "id ="): "--where",
            ("leeds", "--from", "crm"): "--from: erp",
        }.items():
            done = office.command("invite", *arguments, "--address", office.node.address)
            assert done.code == 2 and words in done.err and not done.out
        assert not sites.load_all(office.store)


@pytest.mark.long
def test_the_site_gets_the_advertised_address_and_the_clusters_settings(tmp_path):
    with Office(tmp_path) as office:
        office.start(advertise="office.example:443", cluster={"value_bytes_max": 2_000_000})
        assert Token.decode(office.command("invite", "leeds").out).address == "office.example:443"
        assert office.join(office.invite())[0].config.cluster == office.node.config.cluster


def test_an_invitation_is_audited_without_its_token(office):
    token_for(office.node, "dana", "admin")
    token = office.invite()
    entries = guard_of(office.node).audit.tail(action="hub.")
    assert [(each["action"], each["target"]) for each in entries] == [("hub.invite", "leeds")]
    assert token not in str(entries)


@pytest.mark.long
def test_a_site_follows_its_office_to_a_new_authority(office):
    site, till = office.run_site(office.invite()), SQLite(office.folder / "leeds.db")
    has(till, "SELECT quantity FROM stock", [(100,)])
    office.stop()
    till.run("UPDATE stock SET quantity = quantity - 3")
    office.certs = office.folder / "new"
    succeed("tls", "ca", office.certs)
    succeed("tls", "node", "office", "--ca", office.certs, "--host", "127.0.0.1")
    token = office.start().invite()
    site.stop()
    site.node.close()
    office.run_site(token, url=None)
    has(office.database, "SELECT quantity FROM stock", [(97,)])
