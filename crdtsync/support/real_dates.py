"""Lets modules be imported while an application's test has replaced the classes of `datetime`, as freezegun does."""

from __future__ import annotations

import datetime
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def real_dates() -> Iterator[None]:
    """Put the real `date` and `datetime` back for the imports inside the block.

    The kernels and the tables of storable types keep the classes that they find at import. With a test's subclasses,
    they would not know a real date for the rest of the process.
    """
    found = {"date": datetime.date, "datetime": datetime.datetime}
    replaced = {name: kind for name, kind in found.items() if kind.__module__ != "datetime"}
    for name, kind in replaced.items():
        setattr(datetime, name, next(base for base in kind.__mro__ if base.__module__ == "datetime"))
    try:
        yield
    finally:
        vars(datetime).update(replaced)
