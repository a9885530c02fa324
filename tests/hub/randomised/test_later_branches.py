"""A branch's condition has the name that the dividing column had when the branch joined."""

import pytest

from tests.hub.randomised import verdicts
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.setups import SQLITE, Setup
from tests.hub.randomised.trial import trial_of

pytestmark = pytest.mark.long

SETUP = Setup((SQLITE,) * 3, is_virtual=True, has_subsets=True, changes_file=True, adds_database=True)


@pytest.mark.parametrize(
    ("events", "visit", "clients"),
    [
        ("add_database rename_dividing_column", "to 2", ["of 1", "of 2"]),
        ("rename_dividing_column agree add_database", "to 1", ["of 2"]),
    ],
)
def test_visits_follow_their_clients_only_if_the_condition_has_the_later_name(tmp_path, events, visit, clients):
    plan = Plan.with_events(1, SETUP, f"create_divided_tables start_hub agree {events}".split())
    with trial_of(plan, tmp_path, None, verdicts.PATIENCE) as trial:
        trial.run()
        for site in (trial.source, trial.oracle):
            site.run("INSERT INTO client (id, tag, outlet, points) VALUES (101, 'of 1', 1, 0), (102, 'of 2', 2, 0)")
            site.run("INSERT INTO visit (tag, shop_id, client_id) VALUES ('to 2', 2, 101), ('to 1', 1, 102)")
        trial.agree()
        _, earlier, later = trial.sites
        visits = "SELECT tag FROM visit WHERE tag LIKE 'to %'"
        assert (earlier.run(visits), later.run(visits)) == ([("to 1",)], [(visit,)])
        assert sorted(tag for (tag,) in later.run("SELECT tag FROM client WHERE tag LIKE 'of %'")) == clients
