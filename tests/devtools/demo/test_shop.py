"""`crdtsync demo shop`: its expected values, its verdict, and complete runs."""

import io
import re
import signal
import subprocess
import sys
from collections import Counter
from decimal import Decimal

import pytest
from rich.console import Console

from crdtsync.cli.main import main
from crdtsync.devtools.demo.process import environment
from crdtsync.devtools.demo.shop.groceries import Groceries, Product, data_file
from crdtsync.devtools.demo.shop.report import print_report
from crdtsync.errors import EnvironmentFault
from tests.hub.servers import absent
from tests.hub.servers.postgres import execute, postgres_dsn, postgres_server  # noqa: F401
from tests.system.integration.waiting import until
from tests.web.serving import client_of


@pytest.fixture
def data():
    try:
        data_file("transactions")
    except EnvironmentFault as error:
        absent(f"{error.message} {error.hint}")


def demo(*arguments, cwd):
    command = [sys.executable, "-m", "crdtsync", "demo", "shop", *map(str, arguments)]
    done = subprocess.run(command, cwd=cwd, env=environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "All five systems match the file." in done.stdout
    return done.stdout


def test_the_baskets_add_up_to_the_expected_stock(data):
    groceries, sold = Groceries(20_000, None), Counter()
    baskets = list(groceries.baskets())
    for basket in baskets:
        sold.update(basket.units)
    assert sum(basket.lines for basket in baskets) == 20_000
    assert len({basket.id for basket in baskets}) == len(baskets)
    expected = groceries.expected()
    assert all(0 < expected[sku].stock == item.stock - sold[sku] for sku, item in groceries.catalogue.items())
    rises = Counter(str(expected[sku].price - item.price) for sku, item in groceries.catalogue.items())
    assert rises == {"0.30": 15, "0.00": len(expected) - 15}


@pytest.mark.parametrize(
    "change",
    [
        {"A": Product("Tea", Decimal(2), 4), "B": Product("Mug", Decimal(3), 8)},  # the totals are equal
        {"A": Product("Tea", Decimal("2.01"), 5)},
        {"A": Product("[tea]", Decimal(2), 5)},
        {"A": Product(None, None, None)},
        {"C": Product("Pot", Decimal(0), 0)},
    ],
)
def test_any_difference_fails(change):
    expected = {"A": Product("Tea", Decimal(2), 5), "B": Product("Mug", Decimal(3), 7)}
    console = Console(file=io.StringIO(), markup=False)
    assert print_report(console, expected, {"ERP": dict(expected)})
    assert not print_report(console, expected, {"ERP": dict(expected), "till": expected | change})
    assert f"till: {next(iter(change))} is " in console.file.getvalue()
    assert not print_report(console, expected, {"till": {}})


@pytest.mark.parametrize("arguments", ["shop --lines 0", "shop --lines 5 --full", "--rows 5 shop", "shops"])
def test_usage_error_exits_2(arguments):
    assert main(["demo", *arguments.split()]) == 2


def test_a_directory_in_use_is_refused(data, tmp_path, capsys):
    (tmp_path / "hub.toml").write_text("mine")
    assert main(["demo", "shop", "--lines", "1", "--keep", str(tmp_path)]) != 0
    assert "not empty" in capsys.readouterr().err
    assert (tmp_path / "hub.toml").read_text() == "mine"


@pytest.mark.timeout(240)
def test_a_small_slice(data, tmp_path):
    output = demo("--lines", 200, "--products", 40, "--keep", tmp_path / "kept", cwd=tmp_path)
    for words in (
        "Invented",
        "Stand-ins",
        "SIGKILL",
        "offline",
        "is down",
        "bad event",
        "three places",
        "console: http://",
        "have the zeros",
        "crdtsync hub undo --system erp",
        "have their prices back",
    ):
        assert words in output
    assert (tmp_path / "kept" / "hub.toml").exists()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_stay_leaves_work_and_traffic_until_interrupted(data, tmp_path):
    command = [sys.executable, "-m", "crdtsync", "demo", "shop", "--lines", "100", "--products", "20", "--stay"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment(), stdout=subprocess.PIPE, text=True) as process:
        try:
            url = next(found[1] for line in process.stdout if (found := re.match(r"Console: (\S+)/", line)))
            with client_of(url) as api:
                kinds = [row["kind"] for row in api.get("hub/conflicts?status=open").json()["items"]]
                assert kinds == ["review", "manual", "manual"]
                ids = [row["id"] for row in api.get("hub/dead-letters").json()["items"]]
                outcomes = api.post("hub/dead-letters/replay?wait=30", json={"ids": ids}).json()["items"]
                assert [row["status"] for row in outcomes] == ["failed", "replayed"]
                stock = api.get("objects?prefix=product:1").json()
                until(lambda: api.get("objects?prefix=product:1").json() != stock, 60)
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate()
    assert process.returncode == 0


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_default_slice(data, tmp_path):
    assert "3,000 lines" in demo(cwd=tmp_path)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_with_postgres(data, tmp_path, postgres_dsn):  # noqa: F811
    assert "ERP (PostgreSQL)" in demo("--lines", 2000, "--postgres", postgres_dsn, cwd=tmp_path)
    for left in ("pg_replication_slots", "pg_publication", "pg_stat_user_tables"):
        assert execute(postgres_dsn, f"SELECT count(*) FROM {left}") == [(0,)]
