"""The kernels: the hot, byte-level routines that encode, validate and merge rows.

They are compiled from native/ into `crdtsync._native`, and `_native.pyi` has their types. native/_native.pyx lists the
source files, each of which opens with its formats and rules. `formats` has the constants that Python shares with them.
Import both from this module.

Conventions: an `image` is an encoded row, and a `clock` is a version vector, {local actor index: seq}. Malformed bytes
raise ValueError with the problem and its offset. Numbers out of range raise OverflowError.
"""

import sys

from crdtsync._native import *  # noqa: F403
from crdtsync.kernels.formats import *  # noqa: F403

if not getattr(sys, "_is_gil_enabled", lambda: True)():  # free-threaded build; loading the extension enables the GIL
    raise ImportError("crdtsync needs Python's global interpreter lock, which is off. Set PYTHON_GIL=1.")
