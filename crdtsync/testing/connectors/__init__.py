"""The contract tests for connectors: see docs/guide/connectors.md.  They need pytest and the `hub` extra.

Subclass the contracts that fit your connector, and give each its fixture:

| contract         | fixture   | has the members of |
|------------------|-----------|--------------------|
| `SourceContract` | `origin`  | `Origin`           |
| `SinkContract`   | `target`  | `Target`           |
| `TwoWayContract` | `two_way` | `TwoWay`           |

Each case runs a real hub with the entity `item`, which has a text `title` and an integer `quantity`.  A case also fails
if the connector returns something malformed, raises anything but `Unavailable`, or causes an unexpected dead letter.
"""

from crdtsync.testing.connectors.fixtures import NotApplicable, Origin, Target, TwoWay
from crdtsync.testing.connectors.sink import SinkContract
from crdtsync.testing.connectors.source import SourceContract
from crdtsync.testing.connectors.two_way import TwoWayContract

__all__ = ["NotApplicable", "Origin", "SinkContract", "SourceContract", "Target", "TwoWay", "TwoWayContract"]
