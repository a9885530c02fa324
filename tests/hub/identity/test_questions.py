"""The conflict that asks whether a system has moved."""

import crdtsync
from crdtsync.hub import Identity, parse
from crdtsync.hub.records.flow_conflicts import open_conflicts
from crdtsync.hub.rules.identity.questions import Question
from crdtsync.hub.store.state import OPEN_CONFLICTS, State

FILE = """
[entities.item]
[systems.erp]
type = "sqlite"
path = "erp.db"
[systems.shop]
type = "sqlite"
path = "shop.db"
[[flows]]
system = ["erp", "shop"]
entity = "item"
direction = "both"
resource = "items"
"""


def test_the_questions_of_two_nodes_both_lapse_when_the_known_system_answers_again(tmp_path):
    config, stranger = parse(FILE, tmp_path / "hub.toml"), Identity({"server": "2"}, "db2")
    with crdtsync.open(None) as node:
        store = State(node)
        about_shop = Question(store, config, "shop").ask(stranger, "Another server answers.")
        question = Question(store, config, "erp")
        own = store.rows.get(OPEN_CONFLICTS + question.ask(stranger, "Another server answers."))
        # This one arrives from a node that was cut off.
        store.rows.put(OPEN_CONFLICTS + "other", own | {"id": "other"})
        assert len(open_conflicts(store, "identity")) == 3
        question.withdraw("The known erp answers again.")
        assert [row["id"] for row in open_conflicts(store, "identity")] == [about_shop]
