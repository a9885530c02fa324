"""The hub file: reading, checking and compiling it."""

from crdtsync.hub.config.file import load, parse

__all__ = ["load", "parse"]
