"""The types and helpers that connectors share with the hub, beside `crdtsync.hub.connector`."""
