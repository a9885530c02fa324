"""Keeps secrets out of the log of urllib3, which has the target of each request."""

from __future__ import annotations

import logging


def hide_queries() -> None:
    """Cut the query, which may hold a key, from every URL that urllib3 logs. A second call changes nothing."""
    for name in ("urllib3.connectionpool", "urllib3.connection"):
        logging.getLogger(name).addFilter(_without_queries)


def _without_queries(record: logging.LogRecord) -> bool:
    if isinstance(record.args, tuple):
        record.args = tuple(each.partition("?")[0] if isinstance(each, str) else each for each in record.args)
    return True
