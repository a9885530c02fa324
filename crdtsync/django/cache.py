"""`Cache`: Django's cache interface on a shared directory."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from crdtsync.client.shared import SharedStore
from crdtsync.django.entries import PREFIX, Entries, Seconds
from crdtsync.django.plans import Plan, run, run_async
from crdtsync.django.stores import BUCKET, Directory
from crdtsync.rows.keys import check_bucket
from crdtsync.rows.times import SECONDS_MAX
from crdtsync.support.threads import run_in_thread

T = TypeVar("T")
Version = int | None
DEFAULT_BUCKET = "django"


class Cache(BaseCache):  # type: ignore[misc]  # Django has no type annotations
    """A cache that all processes of a machine share, and that is replicated to other machines.

    LOCATION is the directory. OPTIONS are the settings of `crdtsync.open`, and `bucket`, which defaults to "django".
    `add`, `incr`, `touch` and `delete` are atomic among the processes of one replica. The store stays open until the
    process ends, so the inherited `close`, which Django calls after each request, does nothing.
    """

    def __init__(self, location: str | os.PathLike[str], params: Mapping[str, Any]) -> None:
        super().__init__(params)
        options = params.get("OPTIONS", {})
        self._bucket = check_bucket(options.get(BUCKET, DEFAULT_BUCKET))
        self._directory = Directory(location, options)

    def open(self) -> SharedStore:
        """Start the node now instead of at the cache's first use, and return the process's store.

        Raises as `crdtsync.open` does.
        """
        return self._directory.open()

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> Seconds:
        """Return the seconds for which an entry is kept, or None if it never expires."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None or seconds >= SECONDS_MAX else max(0.0, float(seconds))

    def _key(self, key: Any, version: Version) -> str:
        return str(self.make_and_validate_key(key, version=version))

    def _keys(self, keys: Iterable[Any], version: Version) -> dict[Any, str]:
        return {key: self._key(key, version) for key in keys}

    # -- blocking calls

    def _run(self, call: Callable[..., Plan[T]], *arguments: Any) -> T:
        store = self.open()
        return run(call(Entries(store.bucket(self._bucket)), *arguments), store._conn, self._bucket)

    def get(self, key: Any, default: Any = None, version: Version = None) -> Any:
        return self._run(Entries.get_many, {0: self._key(key, version)}).get(0, default)

    def get_many(self, keys: Iterable[Any], version: Version = None) -> dict[Any, Any]:
        return self._run(Entries.get_many, self._keys(keys, version))

    def has_key(self, key: Any, version: Version = None) -> bool:
        return self._run(Entries.has, self._key(key, version))

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> None:
        self._run(Entries.set_many, {self._key(key, version): value}, self.get_backend_timeout(timeout))

    def set_many(self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> list[Any]:
        given = {self._key(key, version): key for key in data}
        items = {made: data[key] for made, key in given.items()}
        return [given[made] for made in self._run(Entries.set_many, items, self.get_backend_timeout(timeout))]

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> bool:
        return self._run(Entries.add, self._key(key, version), value, self.get_backend_timeout(timeout))

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> bool:
        return self._run(Entries.touch, self._key(key, version), self.get_backend_timeout(timeout))

    def incr(self, key: Any, delta: int = 1, version: Version = None) -> int:
        return self._run(Entries.increment, self._key(key, version), delta)

    def delete(self, key: Any, version: Version = None) -> bool:
        return self._run(Entries.delete, self._key(key, version))

    def delete_many(self, keys: Iterable[Any], version: Version = None) -> None:
        self._run(Entries.delete_many, [self._key(key, version) for key in keys])

    def clear(self) -> None:
        self.open().bucket(self._bucket).delete_prefix(PREFIX)

    # -- the same for asyncio. Django's own versions use a thread, and in Django 5.2 `aincr` would not be atomic.

    async def _open_async(self) -> SharedStore:
        return self._directory.store_if_open() or await run_in_thread(self.open)

    async def _await(self, call: Callable[..., Plan[T]], *arguments: Any) -> T:
        store = await self._open_async()
        return await run_async(call(Entries(store.bucket(self._bucket)), *arguments), store.aio._conn, self._bucket)

    async def aget(self, key: Any, default: Any = None, version: Version = None) -> Any:
        return (await self._await(Entries.get_many, {0: self._key(key, version)})).get(0, default)

    async def aget_many(self, keys: Iterable[Any], version: Version = None) -> dict[Any, Any]:
        return await self._await(Entries.get_many, self._keys(keys, version))

    async def ahas_key(self, key: Any, version: Version = None) -> bool:
        return await self._await(Entries.has, self._key(key, version))

    async def aset(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> None:
        await self._await(Entries.set_many, {self._key(key, version): value}, self.get_backend_timeout(timeout))

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: Version = None
    ) -> list[Any]:
        given = {self._key(key, version): key for key in data}
        items = {made: data[key] for made, key in given.items()}
        return [given[made] for made in await self._await(Entries.set_many, items, self.get_backend_timeout(timeout))]

    async def aadd(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> bool:
        return await self._await(Entries.add, self._key(key, version), value, self.get_backend_timeout(timeout))

    async def atouch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> bool:
        return await self._await(Entries.touch, self._key(key, version), self.get_backend_timeout(timeout))

    async def aincr(self, key: Any, delta: int = 1, version: Version = None) -> int:
        return await self._await(Entries.increment, self._key(key, version), delta)

    async def adelete(self, key: Any, version: Version = None) -> bool:
        return await self._await(Entries.delete, self._key(key, version))

    async def adelete_many(self, keys: Iterable[Any], version: Version = None) -> None:
        await self._await(Entries.delete_many, [self._key(key, version) for key in keys])

    async def aclear(self) -> None:
        await (await self._open_async()).aio.bucket(self._bucket).delete_prefix(PREFIX)
