"""The application of a site with SQLite uses a column as soon as the hub has added it."""

import pytest

from crdtsync.hub.operations import views
from tests.hub.clock import clock

pytestmark = pytest.mark.long


@pytest.mark.parametrize("schema", ["whole", "plain"])
@pytest.mark.parametrize("more", ["ADD size text DEFAULT 'big'", "DROP note"])
def test_its_first_values_are_logged_and_replace_no_others(sites, files, schema, more):
    """If a new row arrived without its value, the office's default could replace that."""
    office, leeds, _ = files
    office.run("CREATE TABLE sale (name text PRIMARY KEY, note text)", "INSERT INTO sale VALUES ('a', 'x')")
    sites.write_file(office, leeds)
    if schema == "plain":
        assert 'schema = "whole"' in sites.text
        sites.text = sites.text.replace('schema = "whole"', "")
    sites.start(office, leeds)
    sites.have([leeds], "SELECT name FROM sale", [("a",)])
    sites.come_to_rest()
    clock.stall("stream/leeds")
    office.run("ALTER TABLE sale ADD channel text DEFAULT 'shop'", f"ALTER TABLE sale {more}")
    clock.until(lambda: leeds.rows("SELECT channel FROM sale"), 30)
    leeds.run("INSERT INTO sale (name, channel) VALUES ('b', 'till')")
    assert any("till" in change for change in leeds.run("SELECT * FROM crdtsync_leeds_changes"))
    clock.sleep(10)
    clock.stall()
    clock.sleep(10)
    sites.have([office, leeds], "SELECT name, channel FROM sale ORDER BY name", [("a", "shop"), ("b", "till")])
    assert not list(views.conflicts_of_hub(sites.running[office].pipeline.state, status="open"))
