"""The first example of the guide to counters does what it says."""

import re
import shlex
from pathlib import Path

from tests.cli.running import call
from tests.hub.counter_starts.sites import all_have, sell

GUIDE = (Path(__file__).parents[3] / "docs/guide/hub-counters.md").read_text()


def test_the_sales_of_both_sites_add_up(sites, monkeypatch):
    monkeypatch.chdir(sites.folder)
    east, west = sites.stocked(rows=1), sites.empty("sqlite", "west")
    east.run("CREATE TABLE account (id INTEGER PRIMARY KEY, balance DECIMAL(10, 2))")
    done = call(*shlex.split(re.search(r"^crdtsync (hub init .*)", GUIDE, re.M)[1]))
    assert done.code == 0, done.err
    assert re.search(r"```toml\n(.*)", GUIDE)[1] in sites.text
    sites.start()
    all_have([west], [100])
    sell(east, 1, 3), sell(west, 1, 4)
    all_have([east, west], [93])
