"""Makes an iterator and a context manager of an object with `next` and `close`, such as a watcher or a consumer."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Generic, Self, TypeVar

T = TypeVar("T")


class ClosingIterator(ABC, Generic[T]):
    """Makes a class with `next` and `close` an iterator, and a context manager that closes it on exit."""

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
    """Does the same as `ClosingIterator`, for `async for` and `async with`."""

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
