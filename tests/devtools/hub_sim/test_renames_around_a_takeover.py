"""A node that is cut off renames records, and its successor works on them before it has read those renames."""

import pytest

from tests.devtools.hub_sim.test_stored_plans import assert_passes, load

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", ["successor-removes-a-place", "successor-moves-renamed-rows"])
def test_the_places_of_both_nodes_are_joined(name):
    assert_passes(load(name))
