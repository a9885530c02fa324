"""What the product creates is closed to other users, whatever the umask.  What a user has made keeps its mode."""

import logging
import os
import stat

import pytest

import crdtsync
from crdtsync.daemon.terminal import log_file
from tests.cli.running import call
from tests.hub.connectors import test_files_sink as parquet
from tests.hub.warehouse import lakes
from tests.platforms.marks import needs

pytestmark = needs("owners")


@pytest.fixture(autouse=True)
def open_umask():
    before = os.umask(0)
    yield
    os.umask(before)


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


def open_to_others(folder):
    return [str(path.relative_to(folder)) for path in folder.rglob("*") if mode(path) & 0o077]


def share_with_group(folder):
    for path in (folder, *folder.rglob("*")):
        path.chmod(0o750 if path.is_dir() else 0o640)


def test_a_store_with_its_exports_and_position_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tmp_path.chmod(0o755)
    with crdtsync.open(tmp_path / "new/data") as node, crdtsync.serve(node) as server:
        node.map("staff:1").update({"salary": 41300})
        for arguments in (
            ("export", "--to", "all.ndjson"),
            ("export", "--to", "resumable.csv", "--resume", "export.position"),
            ("export", "--to", "staff.csv", "--key-column", "id"),
            ("import", "all.ndjson", "--resume", "import.position"),
        ):
            assert call(*arguments, "--node", server.address).code == 0
    assert open_to_others(tmp_path) == [] and mode(tmp_path) == 0o755


def test_a_log_and_the_one_that_follows_it(tmp_path):
    handler = log_file(tmp_path)
    handler.doRollover()
    handler.handle(logging.makeLogRecord({"msg": "Łódź", "levelname": "INFO", "name": "crdtsync"}))
    handler.close()
    assert "Łódź" in (tmp_path / "crdtsync.log").read_text("utf-8")
    assert len(list(tmp_path.iterdir())) == 2 and open_to_others(tmp_path) == []


@pytest.mark.parametrize("options", parquet.MODES)
def test_a_folder_of_parquet_until_its_user_shares_it(tmp_path, options):
    lake = parquet.Lake(tmp_path, options)
    assert lake.write(parquet.put("a", n=1)) == ["ok"]
    assert open_to_others(tmp_path) == []
    share_with_group(lake.folder)
    assert lake.write(parquet.put("b", n=2)) == ["ok"]
    assert {mode(path) for path in lake.folder.iterdir()} == {0o640}


def test_a_delta_table_until_its_user_shares_it(tmp_path):
    direct, table = lakes.Direct(tmp_path), tmp_path / "lake/item"
    assert direct.write(lakes.put("a", n=1)) == ["ok"]
    assert {mode(path) for path in (table.parent, table, *table.iterdir())} == {0o700, 0o600}
    share_with_group(table)
    assert direct.write(lakes.put("b", n=2)) == ["ok"]
    assert {mode(path) for path in table.glob("*.parquet")} == {0o640}
