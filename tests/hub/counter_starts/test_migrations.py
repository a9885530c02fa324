"""A counter's column is added, widened, or dropped and added again."""

import re

import pytest

from tests.hub.clock import clock
from tests.hub.counter_starts.sites import all_keep, sell
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has

pytestmark = pytest.mark.long

DROP, ADD = "ALTER TABLE stock DROP quantity", "ALTER TABLE stock ADD quantity integer DEFAULT 7"
NOTICED = 4  # s


def as_peers(text):
    """Make neither database the other's model."""
    return re.sub(r"(?m)^(table_like|schema|follow_\w+) = .*\n", "", text)


def drop_in(databases):
    for each in databases:
        each.run(DROP)
        each.run("UPDATE stock SET name = 'dropped' WHERE id = 3")
    clock.sleep(NOTICED)


def test_a_column_that_returns_at_both_sites_starts_afresh(sites, kind):
    both = sites.after_sales(sites.stocked(kind))
    drop_in(both)
    for each in both:
        each.run(ADD)
    if kind == "sqlite":  # its log has a new column only once the hub has renewed the triggers
        clock.sleep(NOTICED)
    for each in both:
        sell(each, 2, 1)
    all_keep(both, [7, 5, 7])
    assert not sites.questions()


@pytest.mark.parametrize("edit", [str, as_peers])
def test_the_second_return_keeps_the_sales_since_the_first(sites, edit):
    both = sites.after_sales(sites.stocked(), edit=edit)
    drop_in(both)
    for each in reversed(both):
        each.run(ADD)
        clock.sleep(NOTICED)
        sell(each, 1, 1)
        clock.sleep(NOTICED)
    all_keep(both, [5, 7, 7])
    assert not sites.questions()


def test_values_that_no_log_explains_are_a_question(sites):
    both = sites.after_sales(sites.stocked())
    drop_in(both)
    for amount, each in enumerate(both, 1):
        each.run(ADD)
        sell(each, 1, amount)
    until(sites.questions)
    (question,) = sites.questions()
    assert (question["kind"], [side["value"] for side in question["sides"]]) == ("start", [6, 5])


def test_a_copy_follows_the_return_in_its_model(sites):
    east, _ = both = sites.after_sales(sites.stocked())
    drop_in([east])
    east.run(ADD)
    all_keep(both, [7, 7, 7])
    for each in both:
        sell(each, 1, 1)
    all_keep(both, [5, 7, 7])


def test_the_default_of_a_new_counter_counts_once(sites):
    both = sites.after_sales(sites.stocked(), edit=as_peers)
    sites.stop()
    (sites.folder / "hub.toml").write_text(sites.text + 'fields.credit = { merge = "sum", start = "shared" }\n')
    sites.start()
    for each in both:
        each.run("ALTER TABLE stock ADD credit integer NOT NULL DEFAULT 10")
        clock.sleep(NOTICED)
        each.run("UPDATE stock SET credit = credit - 1 WHERE id = 1")
        clock.sleep(NOTICED)
    for each in both:
        has(each, "SELECT credit FROM stock ORDER BY id", [(8,), (10,), (10,)])
    assert not sites.questions()


@pytest.mark.parametrize("type", ["bigint", "numeric(14, 2)"])
def test_a_wider_type_keeps_the_total(sites, type):
    east, _ = both = sites.after_sales(sites.stocked("postgres"))
    east.run(f"ALTER TABLE stock ALTER quantity TYPE {type}")
    for level in (95, 93):
        for each in both:
            sell(each, 1, 1)
        all_keep(both, [level, 100, 100])
    assert not sites.questions()
