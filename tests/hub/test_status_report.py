"""The text of `hub status` fits a screen, however many flows there are."""

from crdtsync.cli.commands.hub.status_report import full_lines, short_lines
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import SQLite, init, status_of


def test_many_tables_take_few_lines_also_during_an_outage(hub, tmp_path):
    erp, branch = SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "branch.db")
    erp.run(*(f"CREATE TABLE t{number} (code text PRIMARY KEY, name text)" for number in range(7)))
    assert init(tmp_path, erp, branch).code == 0
    running = hub((tmp_path / "hub.toml").read_text())
    until(lambda: len(list(short_lines(status_of(running)))) == 5 and status_of(running)["ready"], 60)

    (tmp_path / "erp.db").rename(tmp_path / "gone.db")
    until(lambda: len(status_of(running)["problems"]) >= 7, 60)
    short, full = (list(lines(status_of(running))) for lines in (short_lines, full_lines))
    (problem,) = (line for line in full if line.startswith("Problem: erp.t"))
    assert len(short) <= 24 and problem in short
    assert problem.startswith("Problem: erp.t0.t0 (in), erp.t1.t1 (in), erp.t2.t2 (in) and ")
    assert problem.endswith("The hub then goes on by itself.")

    status = status_of(running)
    of_flows = [alert for alert in status["alerts"] if alert["text"].startswith("erp.t")]
    status["alerts"] = [alert | {"system": f"b{n}", "text": f"b{n} fails."} for n in range(9) for alert in of_flows]
    assert [line for line in short_lines(status) if line.startswith("Problem")] == [
        *(f"Problem: b{number} fails." for number in range(5)),
        "Problem: 58 more of this kind for 9 systems. Add --all to see every flow.",
    ]
