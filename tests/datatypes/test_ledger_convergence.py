"""Neither a fold nor `revise` undoes a post, whatever arrives afterwards and in whichever order."""

from itertools import permutations

from hypothesis import example, given
from hypothesis import strategies as st

from crdtsync.datatypes import ledger
from crdtsync.rows import keys
from tests.datatypes.replica import Replica

PLACE = keys.top("stock", ledger.CODE)
ACTORS = (1, 2, 3)
NODE, TIME, ID = st.integers(0, 2), st.integers(0, 9), st.sampled_from("abcd")
AMOUNTS = {"a": 1, "b": 10, "c": 100, "d": 1000}
COUNT = st.tuples(NODE, st.just("count"), st.tuples(st.sampled_from([0, 50_000]), TIME))
MERGE = st.tuples(NODE, st.just("merge"), NODE)
FOLD = st.tuples(NODE, st.just("fold"), st.tuples(TIME, st.none(), st.just(0)))
POST = st.tuples(NODE, st.just("post"), st.tuples(ID, st.sampled_from([0, 1, 10]), st.none() | TIME))
DELIVERY = st.tuples(NODE, st.just("post"), ID)


def levels_after(steps):
    """Return the levels of all replicas once they have exchanged their states."""
    replicas = [Replica(actor) for actor in ACTORS]
    for replica in replicas:
        replica.now = 10**9
    for node, verb, argument in steps:
        if verb == "merge":
            replicas[node].merge(replicas[argument].copy())
            replicas[node].collect(ACTORS)
        else:
            replicas[node].call(getattr(ledger, verb.upper()), PLACE, argument)
    for receiver, sender in 2 * list(permutations(replicas, 2)):
        receiver.merge(sender)
    assert replicas[0].meaning() == replicas[1].meaning() == replicas[2].meaning()
    return [replica.value(PLACE) for replica in replicas]


@given(st.lists(POST | FOLD | MERGE, max_size=25))
@example([(0, "post", ("a", 1, 5)), (0, "fold", (9, None, 0)), (1, "post", ("b", 10, 4))])
@example([(0, "post", ("a", 1, 5)), (0, "fold", (9, None, 0)), (0, "post", ("a", 1, None))])
def test_folds_change_no_level_of_a_ledger_that_is_never_counted(steps):
    assert levels_after(steps) == levels_after([step for step in steps if step[1] != "fold"])


@given(st.lists(DELIVERY | COUNT | FOLD | MERGE, max_size=25), st.lists(TIME, min_size=4, max_size=4))
def test_each_dated_movement_after_the_latest_count_counts_once(steps, times):
    dates = dict(zip(AMOUNTS, times, strict=True))
    counts = [argument for _, verb, argument in steps if verb == "count"]
    counted_at = max((at for _, at in counts), default=-1)
    moved = sum(AMOUNTS[id] for id in {id for _, verb, id in steps if verb == "post"} if dates[id] > counted_at)
    dated = [(node, verb, (it, AMOUNTS[it], dates[it]) if verb == "post" else it) for node, verb, it in steps]
    assert levels_after(dated)[0] - moved in ({level for level, at in counts if at == counted_at} or {0})


@given(st.none() | st.tuples(st.just(1), TIME), st.none() | st.tuples(st.sampled_from([1, 100]), TIME), TIME)
def test_a_post_wins_over_a_concurrent_call_of_revise(stored, new, at):
    before = [(0, "post", ("a", *stored)), (1, "merge", 0)] if stored else []
    assert levels_after([*before, (0, "revise", ("a", stored, new)), (1, "post", ("a", 10, at))]) == [10] * 3
