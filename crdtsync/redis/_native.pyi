from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, final

from crdtsync.storage.bucket import Bucket
from crdtsync.storage.txn import Txn

__all__ = ["Bridge", "Shortcuts", "other_rows", "requests_parse", "use_huge_pages"]

def use_huge_pages() -> None: ...
def other_rows(rowkeys: Iterable[bytes]) -> list[bytes]: ...
def requests_parse(data: bytes, requests: deque[list[bytes]], argument_max: int) -> bytes: ...

@final
class Shortcuts:
    def __init__(
        self, space: Any, bucket: Bucket | None, txn: Txn | None, entity_of: Callable[[Any, bytes], Any]
    ) -> None: ...
    def answer(self, request: list[bytes], null: bytes) -> bytes | None: ...
    def run(
        self, requests: deque[list[bytes]], count: int, answered: list[bytes], null: bytes, room: int, scripts: Any
    ) -> int: ...

@final
class Bridge:
    def __init__(self, interpreter: Any) -> None: ...
    def __call__(self, *arguments: Any) -> bytes | float | None: ...
