"""The released import path of `crdtsync.daemon.logs`."""

from crdtsync.daemon.logs import JsonFormatter, TextFormatter, configure

__all__ = ["JsonFormatter", "TextFormatter", "configure"]
