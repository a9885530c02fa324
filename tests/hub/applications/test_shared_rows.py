"""Both sites count in one row, or take one unique value, while the hub is down.  The guide says what to do."""

import re
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]
GUIDE = Path(__file__).parents[3] / "examples/applications.md"


def follow_the_guide(file):
    """Put the lines of the guide's example into their entities, in place of the lines that set the same key."""
    text = file.read_text()
    for section in re.search(r"```toml\n(.*?)\n```", GUIDE.read_text(), re.S)[1].split("\n\n"):
        heading, *lines = section.splitlines()
        old = re.search(re.escape(heading) + r"\n((.+\n)+)", text)
        keys = {line.partition(" = ")[0] for line in lines}
        kept = [line for line in old[1].splitlines() if line.partition(" = ")[0] not in keys]
        text = text.replace(old[0], "\n".join([heading, *kept, *lines, ""]))
    file.write_text(text)


def test_oscar_sells_one_product_at_both_sites(business):
    firm = business("oscar", "empty")
    main, branch = firm.main, firm.branch
    follow_the_guide(firm.file)
    firm.connect()
    main.do("add_product", "novelty", "5.00")  # has no statistics yet
    for site in (main, branch):
        site.do("add_customer", site.name)
    firm.await_equal()

    firm.kill_hub()
    main.do("sell", "two", "main", {"classic": 2, "novelty": 2})
    branch.do("sell", "three", "branch", {"classic": 3, "novelty": 3})
    firm.start_hub()
    firm.await_equal()
    stock = {title: (level, bought) for title, _, _, level, bought in branch.program.answers()["products"]}
    assert stock == {"classic": (94, [6]), "novelty": (95, [5])}

    firm.kill_hub()
    main.do("add_category", "Poetry")
    branch.program.add_category("Travel")  # gets the same path in the tree
    firm.start_hub()
    firm.await_status(lambda status: status["dead_letters"] == 2 and status["state"] != "healthy")
    branch.program.remove_category("Travel")
    firm.await_equal()
    branch.do("add_category", "Travel")
    firm.await_equal()
    firm.await_health()
    assert main.program.answers() == branch.program.answers() == firm.alone.program.answers()
