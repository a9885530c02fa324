"""What products, orders and customers have in common, and the table that lists them without visiting all."""

from __future__ import annotations

import math
from bisect import bisect_left, insort
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any


class ApiError(Exception):
    """An error as the REST API reports it."""

    def __init__(self, status: int, code: str, message: str, **data: Any) -> None:
        super().__init__(message)
        self.status = status
        self.body = {"code": code, "message": message, "data": {"status": status, **data}}


@dataclass(slots=True, kw_only=True, eq=False)
class Post:
    id: int
    status: str = "publish"
    created: int = 0
    modified: int = 0

    @property
    def lists(self) -> tuple[str, ...]:
        """The names of the table's lists that show it."""
        return ("trash",) if self.status == "trash" else ("any",)


@dataclass(slots=True)
class Index:
    ids: list[int] = field(default_factory=list)
    changes: list[tuple[int, int]] = field(default_factory=list)  # (time of modification, id)

    def between(self, after: float, before: float) -> range:
        """The places in `changes` of the posts that were modified after one time and before another."""
        return range(bisect_left(self.changes, (after, math.inf)), bisect_left(self.changes, (before, -math.inf)))


class Table(dict[int, Any]):
    """Posts by id, with sorted lists of them.  Change it only through `put` and `remove`."""

    def __init__(self) -> None:
        super().__init__()
        self.lists: dict[str, Index] = defaultdict(Index)
        self._listed: dict[int, tuple[tuple[str, ...], int]] = {}  # by id: in which lists, and under which time

    def put(self, post: Post) -> None:
        names, modified = self._listed.get(post.id, ((), 0))
        new_names = post.lists
        if names != new_names or modified != post.modified:
            self._unlist(post.id, names, modified, staying=new_names)
            for name in new_names:
                insort(self.lists[name].changes, (post.modified, post.id))
                if name not in names:
                    insort(self.lists[name].ids, post.id)
        self[post.id], self._listed[post.id] = post, (new_names, post.modified)

    def remove(self, post: Post) -> None:
        del self[post.id]
        self._unlist(post.id, *self._listed.pop(post.id), staying=())

    def _unlist(self, number: int, names: tuple[str, ...], modified: int, *, staying: tuple[str, ...]) -> None:
        for name in names:
            index = self.lists[name]
            del index.changes[bisect_left(index.changes, (modified, number))]
            if name not in staying:
                del index.ids[bisect_left(index.ids, number)]
