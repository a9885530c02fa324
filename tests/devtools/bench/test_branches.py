"""Many real branches: each has its own node, directory and line, and the benchmark's checks judge the result."""

from contextlib import closing

import pytest

from crdtsync.devtools.bench.adapters.branches import Branches
from tests.devtools.bench.test_everyday import failed
from tests.devtools.bench.test_hub import require
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long


@pytest.mark.timeout(2400)
def test_fifty_branches_end_exact_although_a_tenth_has_been_offline(tmp_path):
    require("hub-branches")
    with closing(Branches(tmp_path)) as company:
        company.start(50)
        company.add_branches(50)
        away = company.branches[9::10]
        near = [branch for branch in company.branches if branch not in away]
        for branch in away:
            branch.line.cut()
        for _ in range(2):
            company.change_price()
            for branch in company.branches:
                branch.check_out()
            company.await_agreement(near)
        names = {f"branch{branch.number}" for branch in away}
        until(lambda: silent_sites(company) == names, 120, every=1)

        for branch in away:
            branch.line.heal()
        company.await_agreement(company.branches)
        assert failed(company.checks()) == []

        away[0].line.cut()
        away[0].query("DELETE FROM order_lines WHERE id = 1")
        assert failed(company.checks()) == ["each branch has exactly its own rows and the prices"]


def silent_sites(company):
    return {site["name"] for site in company.office.status()["sites"] if site["state"] == "silent"}
