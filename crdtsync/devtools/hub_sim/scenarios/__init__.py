"""The scenarios, each with its systems, its workload and its oracle."""

from __future__ import annotations

from crdtsync.devtools.hub_sim.scenario import Scenario
from crdtsync.devtools.hub_sim.scenarios.shop.catalogue import Catalogue
from crdtsync.devtools.hub_sim.scenarios.shop.orders import Orders
from crdtsync.devtools.hub_sim.scenarios.shop.stock import Stock
from crdtsync.devtools.hub_sim.scenarios.tables.gate import Gate
from crdtsync.devtools.hub_sim.scenarios.tables.one_way import OneWay
from crdtsync.devtools.hub_sim.scenarios.tables.renames import Renames
from crdtsync.devtools.hub_sim.scenarios.tables.two_way import LocalIds, SharedKeys
from crdtsync.devtools.hub_sim.scenarios.tables.undo import Undo

# The seeds take these in turn.  Changing the list changes the plan of every seed.
ROTATION: list[type[Scenario]] = [OneWay, Renames, SharedKeys, LocalIds, Gate, Renames, Undo, Catalogue, Stock, Orders]
SCENARIOS = {scenario.name: scenario for scenario in ROTATION}
