"""The released import path of `crdtsync.cli.main`."""

from crdtsync.cli.main import EXIT_CODES, crdtsync, main

__all__ = ["EXIT_CODES", "crdtsync", "main"]
