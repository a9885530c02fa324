"""The released import path of `crdtsync.daemon.settings.table`."""

from crdtsync.daemon.settings.table import OTHER_VARIABLES, settings

__all__ = ["OTHER_VARIABLES", "settings"]
