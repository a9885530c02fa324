"""The released import path of `crdtsync.devtools.sim`."""

from crdtsync.devtools.sim import Verdict, run

__all__ = ["Verdict", "run"]
