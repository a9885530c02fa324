"""A connector is `Connector` and the capabilities that it names."""

import inspect

import pytest

from crdtsync import hub
from crdtsync.hub import CanPoll, CanWrite, Connector
from crdtsync.hub.capabilities import Capability
from crdtsync.hub.kit.defaults import Defaults

CAPABILITIES = Capability.__subclasses__()


def methods(kind):
    names = [name for name in vars(kind) if not name.startswith("_")]
    return [(name, inspect.signature(getattr(kind, name))) for name in names]


def test_each_default_belongs_to_one_capability_and_has_its_signature():
    assert [method for capability in CAPABILITIES for method in methods(capability)] == methods(Defaults)


@pytest.mark.parametrize("capability", CAPABILITIES)
def test_a_capability_is_public_and_requires_only_its_first_method(capability):
    assert getattr(hub, capability.__name__) is capability and capability.__name__ in hub.__all__
    assert capability.__abstractmethods__ == {methods(capability)[0][0]}


@pytest.mark.parametrize("capabilities", [(CanPoll, CanWrite), (CanWrite, CanPoll)])
def test_capabilities_come_in_any_order_and_keep_the_defaults(capabilities, tmp_path):
    class Lines(Connector, *capabilities):
        def poll(self, position):
            yield from ()

        def write(self, flow, writes):
            return []

    config = hub.parse('[systems.app]\ntype = "sqlite"\npath = "app.db"', tmp_path / "hub.toml")
    connector = Lines(config.systems["app"], [], tmp_path)
    assert connector.can("poll") and connector.can("write")
    assert not connector.can("scan") and not connector.can("data_epoch")
    assert connector.lag() == 0


def test_a_capability_without_its_method_is_refused():
    with pytest.raises(TypeError, match="Lines names CanPoll, but has no method `poll`"):

        class Lines(Connector, CanPoll):
            def pol(self, position):
                yield from ()


def test_a_capability_before_the_base_is_refused_also_within_a_mixin():
    class Polling(CanPoll):
        def poll(self, position):
            yield from ()

    for first in CanPoll, Polling:
        with pytest.raises(TypeError, match="Lines has CanPoll before Connector"):
            type("Lines", (first, Connector), {})
