"""The types and helpers that connectors share with the hub, beside `connector.py` and `capabilities.py`."""
