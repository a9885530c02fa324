"""The settings for workers are checked before anything starts, and a child's follow from its node's."""

import pytest

import crdtsync.hub
from crdtsync.daemon.settings.sources import effective, gather
from crdtsync.daemon.workers.setup import Setup
from crdtsync.errors import ConfigError

FILE = """systems.a = { type = "sqlite", path = "a.db" }
[entities.item]
partitions = %d
resource = "items"
fields = { name = "lww" }
[[flows]]
system = "a"
entity = "item"
direction = "out"
"""


def setup(tmp_path, count, **flags):
    (tmp_path / "hub.toml").write_text(FILE % count)
    hub = crdtsync.hub.load(tmp_path / "hub.toml") if count else None
    return Setup(effective(gather(flags=flags)), tmp_path / "d", hub)


@pytest.mark.parametrize(
    ("count", "flags", "advice"),
    [
        (0, {"workers": "2"}, "Start it with --hub FILE"),
        (1, {"workers": "2"}, "Give the largest entities `partitions = N`"),
        (4, {"workers": "5"}, "Use at most 4"),
        (4, {"workers": "3", "partitions": "0,3"}, "Use at most 2"),
        (4, {"workers": "0"}, "at least 1"),
        (4, {"partitions": "2-4"}, "are 0 to 3"),
        (4, {"partitions": "3-1"}, "numbers and ranges"),
        (4, {"workers": "2", "listen": ""}, "Set listen"),
        (4, {"workers": "2", "serve": "127.0.0.1:65500"}, "Give serve a lower port"),
        (4, {"workers": "2", "name": "n" * 60}, "leaves room"),
    ],
)
def test_settings_that_cannot_work_get_advice(tmp_path, count, flags, advice):
    with pytest.raises(ConfigError) as raised:
        setup(tmp_path, count, **flags)
    assert advice in str(raised.value)


def test_a_childs_ports_and_name_follow_from_its_nodes(tmp_path):
    flags = {"advertise": "localhost:7401", "join": "127.0.0.1:7402", "bootstrap_expect": "3"}
    launch = setup(tmp_path, 4, **flags).launch(3, "a", "127.0.0.1:7400")
    config = launch.config
    assert (config.name, config.listen, config.advertise) == ("a~worker-3", "127.0.0.1:7600", "localhost:7601")
    assert (config.join, config.bootstrap_expect, launch.server["serve"]) == (("localhost:7401",), 0, "127.0.0.1:7610")
    assert launch.directory == tmp_path / "d" / "workers" / "3"
