"""The tables that a caller may read, with the names that people know them by."""

from __future__ import annotations

from typing import Any

from crdtsync.access import READ
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.hub import operations
from crdtsync.web.api.hub import Page
from crdtsync.web.api.places import BucketName
from crdtsync.web.api.sql import SqlQuery, request_of
from crdtsync.web.context import Call
from crdtsync.web.routing import Routes

routes = Routes("queries")


@routes.get("/tables", READ, per_key=True)
async def list_tables(call: Call, bucket: BucketName = DEFAULT_BUCKET) -> Page:
    """List the tables that the caller may read: the hub's entities in the order of its file, and then the others.

    Each has its `name`, its `own_name` in its database, whether it is `derived` and for which `purposes`, the names of
    the parts of its `key`, its `personal` columns, and the decimal `places` of columns.
    """
    return await call.run_query(_tables, call, bucket)


def _tables(call: Call, bucket: str) -> Page:
    readable = [row["name"] for row in call.node.queries.run(request_of(call, bucket, SqlQuery("show tables")))]
    plain = {"derived": False, "purposes": [], "key": [], "personal": [], "places": {}}
    tables = {name: {"own_name": name, **plain} for name in readable}
    of_hub = {name: table for name, table in _hub_tables(call, bucket).items() if name in tables}
    return Page([{"name": name, **(of_hub.get(name) or tables[name])} for name in of_hub | tables], None)


def _hub_tables(call: Call, bucket: str) -> dict[str, dict[str, Any]]:
    try:
        store = operations.description.find(call.node, bucket)
        return operations.naming.tables(store, operations.description.describe(store))
    except (operations.NotFound, ModuleNotFoundError):  # the bucket has no hub, or this node lacks the extra
        return {}
