"""The warnings about volumes and empty values, on the year of real sales that the demo uses.

The figures are printed with `-s`.  A year is too long to send through a hub, so the sales are counted into the
steps that the sampler would store.
"""

import statistics
from collections import Counter, defaultdict
from datetime import UTC, datetime

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.errors import EnvironmentFault
from crdtsync.hub.runtime.alerts.emptiness import Emptiness
from crdtsync.hub.runtime.alerts.figures import CHANGES_SAMPLED
from crdtsync.hub.runtime.alerts.unusual import is_holiday, unusual_flows
from crdtsync.hub.runtime.alerts.volumes import DAY, HOUR, STEPS_NEEDED, Volumes
from crdtsync.hub.spec import Unusual
from crdtsync.hub.store.logs import trends
from crdtsync.hub.store.logs.trends import STEP, FlowStep, Levels
from crdtsync.hub.store.state import State
from tests.hub.alerts.test_causes import HandClock
from tests.hub.helpers import flow, system

pytestmark = pytest.mark.long

CLOSED = Unusual(holidays=["2017-11-23", "12-24", "12-25"], time_zone="America/New_York")  # for all or part of the day
FIELDS = ("product_category", "package_size")  # a third of the products have no size


class Sales:
    """The steps of a flow that reads the lines of the baskets, with the fields of their products."""

    def __init__(self, lines):
        minutes = defaultdict(list)
        for minute, filled in lines:
            minutes[minute].append(filled)
        self.first = trends.step_of(60 * min(minutes))
        self.steps = [FlowStep("till.item", "in") for _ in range((60 * max(minutes) - self.first) // STEP + 1)]
        for minute, some in minutes.items():
            step, sample = self.steps[(60 * minute - self.first) // STEP], some[:CHANGES_SAMPLED]
            step.changes, step.busy_minutes = step.changes + len(some), step.busy_minutes + 1
            step.sampled += len(sample)
            step.filled = {name: step.filled.get(name, 0) + sum(each[name] for each in sample) for name in FIELDS}
        self.changes, self.busy = [each.changes for each in self.steps], [each.busy_minutes for each in self.steps]

    def day_of(self, place):
        return datetime.fromtimestamp(self.first + place * STEP, UTC).date().isoformat()

    def warnings(self, settings):
        """Return the day on which each warning about the volume begins."""
        closed = [is_holiday(settings, self.first + place * STEP) for place in range(len(self.steps))]
        days, is_low = [], False
        for end in range(STEPS_NEEDED, len(self.steps)):
            volumes = Volumes(*(each[end - STEPS_NEEDED : end] for each in (self.changes, self.busy, closed)))
            too_few = volumes.too_few()
            days += [self.day_of(end)] if (too_few and not is_low) or volumes.too_many() else []
            is_low = bool(too_few) or (is_low and not volumes.has_recovered())
        return days

    def hours_to_notice_silence(self, place):
        for steps in range(1, 2 * DAY):
            lists = (each[place + steps - STEPS_NEEDED : place] + [0] * steps for each in (self.changes, self.busy))
            if Volumes(*lists, [False] * STEPS_NEEDED).too_few():
                return steps / HOUR
        return None


@pytest.fixture(scope="module")
def lines():
    """(store, minute, which fields its product has) for each."""
    parquet = pytest.importorskip("pyarrow.parquet")
    from crdtsync.devtools.demo.shop.groceries import data_file

    try:
        sales, products = (parquet.read_table(data_file(name)) for name in ("transactions", "products"))
    except EnvironmentFault as error:
        pytest.skip(error.message)
    filled = {row["product_id"]: {name: bool(row[name]) for name in FIELDS} for row in products.to_pylist()}
    minutes, unlisted = (
        sales["transaction_timestamp"].to_numpy().astype("datetime64[m]").astype(int),
        dict.fromkeys(FIELDS, False),
    )
    of_lines = [filled.get(id, unlisted) for id in sales["product_id"].to_pylist()]
    return list(zip(sales["store_id"].to_pylist(), minutes.tolist(), of_lines, strict=True))


@pytest.fixture(scope="module")
def sales(lines):
    return Sales(line[1:] for line in lines)


def test_only_closed_stores_raise_a_warning_and_not_if_the_file_names_those_days(sales):
    assert sales.warnings(Unusual()) == ["2017-11-23", "2017-12-25"]
    assert sales.warnings(CLOSED) == []


@pytest.mark.parametrize("stores", [1, 20])
def test_the_thin_sales_of_a_few_stores_raise_none_either(lines, stores):
    largest = {store for store, _ in Counter(line[0] for line in lines).most_common(stores)}
    assert Sales(line[1:] for line in lines if line[0] in largest).warnings(CLOSED) == []


def test_a_silence_is_noticed_whenever_it_begins(sales):
    places = [place for place in range(STEPS_NEEDED, len(sales.steps), 17 * HOUR) if sales.day_of(place) < "2017-12-22"]
    hours = [sales.hours_to_notice_silence(place) for place in places]
    assert None not in hours
    print(f"{len(hours)} silences; deciles of the hours: {statistics.quantiles(hours, n=10)}; at most {max(hours)}")
    assert statistics.median(hours) <= 3


def test_the_empty_values_of_ordinary_days_raise_none(sales):
    for end in range(STEPS_NEEDED, len(sales.steps), 5 * HOUR):
        emptiness = Emptiness()
        for age, step in enumerate(reversed(sales.steps[end - STEPS_NEEDED : end])):
            emptiness.add(age, step)
        assert emptiness.rises() == {}, sales.day_of(end)


@pytest.mark.parametrize(
    ("fault", "key"),
    [
        (lambda step: FlowStep(step.flow, "in"), "low_volume/till"),
        (
            lambda step: FlowStep(
                step.flow,
                "in",
                changes=step.changes,
                busy_minutes=step.busy_minutes,
                sampled=step.sampled,
                filled={FIELDS[0]: step.filled.get(FIELDS[0], 0)},
            ),
            "empty_values/till.item/package_size",
        ),
    ],
)
def test_a_fault_of_four_days_is_one_warning_which_ends_with_it(sales, tmp_path, fault, key):
    config = crdtsync.hub.parse("[entities.item]\n" + system("till") + flow("till", "in"), tmp_path / "hub.toml")
    begin = 100 * DAY + 6 * HOUR  # early in the afternoon
    end, found, seen = begin + 4 * DAY, {}, []
    with crdtsync.open(tmp_path / "node") as node:
        store = State(node)
        store.clock = HandClock()
        for place in range(begin - STEPS_NEEDED - DAY, end + DAY):
            start, step = sales.first + place * STEP, sales.steps[place]
            trends.save_levels(store, Levels(start, {}))
            trends.save_flows(store, start, [fault(step) if begin <= place < end else step])
            if place > begin - DAY and place % HOUR == HOUR - 1:
                store.clock.now = start + STEP
                found = unusual_flows(config, store, found)
                seen.append(list(found))
    assert [keys for before, keys in zip([None, *seen], seen, strict=False) if keys != before] == [[], [key], []]
    assert seen[24 + 1] == seen[-25] == [key] and seen[-21] == []
