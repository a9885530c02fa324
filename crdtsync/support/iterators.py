"""Makes an iterator and a context manager of an object with `next` and `close`, such as a watcher or a consumer."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Generic, Self, TypeVar

T = TypeVar("T")


class ClosingIterator(ABC, Generic[T]):
    """For `for` and `with`. The end of a `with` block closes it."""

    @abstractmethod
    def next(self) -> T | None:
        """Wait for the next item. Return None at the end."""

    @abstractmethod
    def close(self) -> None: ...

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if (item := self.next()) is None:
            raise StopIteration
        return item

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClosingIterator(ABC, Generic[T]):
    """For `async for` and `async with`. The end of an `async with` block closes it."""

    @abstractmethod
    async def next(self) -> T | None:
        """Wait for the next item. Return None at the end."""

    @abstractmethod
    def close(self) -> None: ...

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if (item := await self.next()) is None:
            raise StopAsyncIteration
        return item

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
