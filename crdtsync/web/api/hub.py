"""The hub's views and actions."""

from __future__ import annotations

from crdtsync.web.routing import Routes

routes = Routes("hub")
