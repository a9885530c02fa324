"""Lets a table that the hub has created count on after the ids of its model.

An application that starts on the copy while the model's rows are still arriving would get their ids a second time.
That holds for interleaved ids too, since the rows from before the interleaving have ids of every series.
"""

from __future__ import annotations

from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.connectors.sql import key_columns
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.spec import Flow, HubConfig


def count_past_model(config: HubConfig, flow: Flow, copy: Connector, model: Description) -> None:
    """It does nothing unless the flow's table exists, and generates its key.  Raises Unavailable."""
    model_flow = config.model_of(flow)
    if model_flow is None or not (isinstance(copy, NumbersRows) and _is_numbered(flow, copy)):
        return
    if (highest := model.highest_id(model_flow)) > 0:
        copy.numbering().reserve(flow, highest)


def _is_numbered(flow: Flow, connector: Connector) -> bool:
    names = [] if flow.is_keyless else key_columns(flow)
    table = connector.catalogue().table(flow.resource) if len(names) == 1 else None
    return table is not None and any(column.generated and column.name == names[0] for column in table.columns)
