"""The commands of the guide to sites do what it says."""

import re
import shlex
import shutil
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cli.running import READY, Process, call
from tests.hub.helpers import until
from tests.hub.invitations.office import succeed
from tests.hub.whole_databases.databases import SQLite, has

pytestmark = pytest.mark.long

GUIDE = (Path(__file__).parents[3] / "docs/guide/hub-sites.md").read_text()
ADDRESS = "127.0.0.1:7400"


def test_two_sites(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tables, sale = (block.splitlines() for block in re.findall(r"```sql\n(.*?)```", GUIDE, re.S))
    commands = re.findall(r"^crdtsync (.*)", GUIDE, re.M)
    *set_up, start_office, invite, join, restart, status, invite_again, rejoin = commands
    erp, till = SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "leeds.db")
    erp.run(*tables)
    with ExitStack() as stack:

        def start(command, **variables):
            process = Process(*shlex.split(command)[1:], **variables)
            stack.callback(lambda: print(process.stderr))
            stack.callback(process.end, signal.SIGKILL)
            process.wait_for(READY)
            return process

        def token_of(invitation):
            command, file = invitation.replace(ADDRESS, office.addresses["peers"]).split(" > ")
            Path(file).write_text(token := succeed(*shlex.split(command)).out)
            return token

        for command in set_up:
            succeed(*shlex.split(command))
        office = start(start_office.replace(ADDRESS, "127.0.0.1:0"), CRDTSYNC_SERVE="127.0.0.1:0")
        token_of(invite)
        leeds = start(join)
        assert list(leeds.addresses) == ["admin"]
        has(till, "SELECT name, quantity FROM stock", [("Tea", 100)])
        has(till, "SELECT name FROM customers", [("Ada",)])
        leeds.end(signal.SIGINT)
        erp.run(sale[0]), till.run(sale[1])
        leeds = start(restart)
        for each in (erp, till):
            has(each, "SELECT quantity FROM stock", [(93,)])
        printed = succeed(*shlex.split(status)).out
        assert "leeds" in printed and " 0 open conflicts" in printed

        leeds.end(signal.SIGKILL)
        shutil.rmtree("leeds")
        erp.run(sale[0]), till.run(sale[1])
        token = token_of(invite_again)
        leeds = start(rejoin)
        for each in (erp, till):
            has(each, "SELECT quantity FROM stock", [(86,)])

        leeds.end(signal.SIGKILL), office.end()
        assert start(restart, CRDTSYNC_INVITE=token, CRDTSYNC_DATABASE=till.url).name == "leeds"


def test_the_commands_that_init_suggests_lead_to_an_invitation(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    SQLite(tmp_path / "erp.db").run("CREATE TABLE stock (id INTEGER PRIMARY KEY, name TEXT)")
    said = succeed("hub", "init", "hub.toml", "--from", "sqlite:///erp.db", "--two-way").err
    said = re.sub(r"\b(0\.0\.0\.0|127\.0\.0\.1):\d+", "127.0.0.1:0", said).replace("HOST", "office.example")
    *set_up, start, invite = (shlex.split(line, comments=True) for line in re.findall(r"^  crdtsync (.*)", said, re.M))
    for command in set_up:
        succeed(*command)
    office = Process(*start[1:], CRDTSYNC_SERVE="127.0.0.1:0")
    try:
        office.wait_for(READY)
        until(lambda: call(*invite).code == 0, 60)  # the hub starts after its node
    finally:
        office.end(signal.SIGKILL)
