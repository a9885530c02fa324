"""The names of the calls that a hub makes to other members.  Every node answers them, also one without a hub."""

CONFIRM = "~confirm"  # see `node/confirming.py`
PURGE = "~purge"  # see `node/purging.py`
