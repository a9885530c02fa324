"""`Cache`: Django's cache interface on a shared directory."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any

from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, MEMCACHE_MAX_KEY_LENGTH, BaseCache
from django.core.exceptions import ImproperlyConfigured

from crdtsync.client.shared import SharedStore
from crdtsync.django.entries import Entries, Key, Seconds, session_prefixes
from crdtsync.django.plans import Plan, Runner
from crdtsync.django.stores import Directory
from crdtsync.handles.cache_calls import ORDINARY, Limits
from crdtsync.rows.keys import check_bucket
from crdtsync.rows.times import SECONDS_MAX
from crdtsync.support.globs import escape_glob

Version = int | None
DEFAULT_BUCKET = "django"
MAX_ENTRIES, MAX_BYTES, CULL_FREQUENCY = 100_000, 1024**3, 3
SOCKET_TIMEOUT = 1.0  # s
UNLIMITED = 2**62
MISSING = object()


class Cache(BaseCache):  # type: ignore[misc]  # Django has no type annotations
    """A cache that all processes of a machine share, and that is replicated to other machines.

    LOCATION is the directory. OPTIONS are the settings of `crdtsync.open`, and `bucket`, MAX_ENTRIES, MAX_BYTES,
    CULL_FREQUENCY and SOCKET_TIMEOUT. `add`, `incr`, `incr_version`, `touch` and `delete` are atomic among the
    processes of one replica. The store stays open until the process ends, so the inherited `close`, which Django calls
    after each request, does nothing.
    """

    def __init__(self, location: str | os.PathLike[str], params: Mapping[str, Any]) -> None:
        super().__init__(params)
        options = params.get("OPTIONS", {})
        bucket = check_bucket(options.get("bucket", DEFAULT_BUCKET))
        limits = Limits(
            int(_number(options, "MAX_ENTRIES", MAX_ENTRIES, least=1)),
            int(_number(options, "MAX_BYTES", MAX_BYTES, least=1)),
            int(_number(options, "CULL_FREQUENCY", CULL_FREQUENCY, least=0)),
        )
        timeout = min(_number(options, "SOCKET_TIMEOUT", SOCKET_TIMEOUT, least=0.001), 86_400)
        self._directory = Directory(location, options)
        self._entries, runner = Entries(bucket, limits, self._directory.outage), Runner(self._directory, timeout)
        self._run, self._await = runner.run, runner.run_async

    @cached_property
    def _sessions(self) -> dict[str, bytes]:
        """Not in `__init__`, since a module that the session engine imports may create the backend."""
        return session_prefixes(settings.SESSION_ENGINE if settings.configured else "")

    @cached_property
    def _session_starts(self) -> tuple[str, ...]:
        return tuple(self._sessions)

    def open(self) -> SharedStore:
        """Start the node now instead of at the cache's first use, and return the process's store.

        Raises as `crdtsync.open` does.
        """
        return self._directory.open()

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> Seconds:
        """Return the seconds for which an entry is kept, or None if it never expires."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None or seconds >= SECONDS_MAX else max(0.0, float(seconds))

    def validate_key(self, key: Any) -> None:
        """Warn of a key that Memcached would refuse. Django's search for one costs as much as reading an entry."""
        if type(key) is not str or len(key) > MEMCACHE_MAX_KEY_LENGTH or " " in key or not key.isprintable():
            super().validate_key(key)

    def _key(self, key: Any, version: Version) -> Key:
        made = _encoded(self.make_and_validate_key(key, version=version))
        if isinstance(key, str) and key.startswith(self._session_starts):
            return made, next(kind for prefix, kind in self._sessions.items() if key.startswith(prefix))
        return made, ORDINARY

    def _keys(self, keys: Iterable[Any], version: Version) -> dict[Any, Key]:
        return {key: self._key(key, version) for key in keys}

    def _pattern(self, pattern: str, version: Version, prefix: str | None) -> bytes:
        parts = self.key_prefix if prefix is None else prefix, self.version if version is None else version
        literal = (escape_glob(_encoded(part)).decode(errors="surrogatepass") for part in parts)
        return _encoded(self.key_func(pattern, *literal))

    def _adding(self, key: Any, default: Any, timeout: Any, version: Version) -> Plan[Any]:
        value = default() if callable(default) else default
        return self._entries.add_and_get(self._key(key, version), value, self.get_backend_timeout(timeout))

    def _moving(self, key: Any, delta: int, version: Version) -> Plan[int]:
        old: int = self.version if version is None else version
        keys = self._key(key, old), self._key(key, old + delta)
        if not (yield from self._entries.move(*keys, self.get_backend_timeout())):
            raise ValueError(f"Key '{key}' not found")
        return old + delta

    # -- blocking calls

    def get(self, key: Any, default: Any = None, version: Version = None) -> Any:
        return self._run(self._entries.get(self._key(key, version), default))

    def get_many(self, keys: Iterable[Any], version: Version = None) -> dict[Any, Any]:
        return self._run(self._entries.get_many(self._keys(keys, version)))

    def has_key(self, key: Any, version: Version = None) -> bool:
        return self._run(self._entries.ttl(self._key(key, version))) != 0

    def ttl(self, key: Any, version: Version = None) -> int | None:
        """Return the seconds until an entry expires: None if it never does, and 0 if it is absent."""
        seconds = self._run(self._entries.ttl(self._key(key, version)))
        return None if seconds is None else round(seconds)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> None:
        self._run(self._entries.set_many({self._key(key, version): value}, self.get_backend_timeout(timeout)))

    def set_many(self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> list[Any]:
        given = {self._key(key, version): key for key in data}
        items = {made: data[key] for made, key in given.items()}
        return [given[made] for made in self._run(self._entries.set_many(items, self.get_backend_timeout(timeout)))]

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> bool:
        return self._run(self._entries.add(self._key(key, version), value, self.get_backend_timeout(timeout)))

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> Any:
        if (value := self.get(key, MISSING, version)) is not MISSING:
            return value
        return self._run(self._adding(key, default, timeout, version))

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> bool:
        return self._run(self._entries.touch(self._key(key, version), self.get_backend_timeout(timeout)))

    def incr(self, key: Any, delta: int = 1, version: Version = None) -> int:
        return self._run(self._entries.increment(self._key(key, version), delta))

    def incr_version(self, key: Any, delta: int = 1, version: Version = None) -> int:
        return self._run(self._moving(key, delta, version))

    def delete(self, key: Any, version: Version = None) -> bool:
        return self._run(self._entries.delete_many([self._key(key, version)]))

    def delete_many(self, keys: Iterable[Any], version: Version = None) -> None:
        self._run(self._entries.delete_many([self._key(key, version) for key in keys]))

    def delete_pattern(
        self, pattern: str, version: Version = None, prefix: str | None = None, itersize: int | None = None
    ) -> int:
        """Delete the entries whose keys match a glob pattern, and return their number.

        `prefix` replaces KEY_PREFIX. `itersize` is ignored; it is there for code that was written for django-redis.
        """
        return self._run(self._entries.delete_matching(self._pattern(pattern, version, prefix)))

    def clear(self) -> None:
        self._run(self._entries.delete_matching(b"*"))

    # -- the same for asyncio. Django's own versions use a thread, and in Django 5.2 `aincr` would not be atomic.

    async def aget(self, key: Any, default: Any = None, version: Version = None) -> Any:
        return await self._await(self._entries.get(self._key(key, version), default))

    async def aget_many(self, keys: Iterable[Any], version: Version = None) -> dict[Any, Any]:
        return await self._await(self._entries.get_many(self._keys(keys, version)))

    async def ahas_key(self, key: Any, version: Version = None) -> bool:
        return await self._await(self._entries.ttl(self._key(key, version))) != 0

    async def attl(self, key: Any, version: Version = None) -> int | None:
        seconds = await self._await(self._entries.ttl(self._key(key, version)))
        return None if seconds is None else round(seconds)

    async def aset(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> None:
        await self._await(self._entries.set_many({self._key(key, version): value}, self.get_backend_timeout(timeout)))

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: Version = None
    ) -> list[Any]:
        given = {self._key(key, version): key for key in data}
        items = {made: data[key] for made, key in given.items()}
        return [
            given[made] for made in await self._await(self._entries.set_many(items, self.get_backend_timeout(timeout)))
        ]

    async def aadd(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> bool:
        return await self._await(self._entries.add(self._key(key, version), value, self.get_backend_timeout(timeout)))

    async def aget_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> Any:
        if (value := await self.aget(key, MISSING, version)) is not MISSING:
            return value
        return await self._await(self._adding(key, default, timeout, version))

    async def atouch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None) -> bool:
        return await self._await(self._entries.touch(self._key(key, version), self.get_backend_timeout(timeout)))

    async def aincr(self, key: Any, delta: int = 1, version: Version = None) -> int:
        return await self._await(self._entries.increment(self._key(key, version), delta))

    async def aincr_version(self, key: Any, delta: int = 1, version: Version = None) -> int:
        return await self._await(self._moving(key, delta, version))

    async def adelete(self, key: Any, version: Version = None) -> bool:
        return await self._await(self._entries.delete_many([self._key(key, version)]))

    async def adelete_many(self, keys: Iterable[Any], version: Version = None) -> None:
        await self._await(self._entries.delete_many([self._key(key, version) for key in keys]))

    async def adelete_pattern(
        self, pattern: str, version: Version = None, prefix: str | None = None, itersize: int | None = None
    ) -> int:
        return await self._await(self._entries.delete_matching(self._pattern(pattern, version, prefix)))

    async def aclear(self) -> None:
        await self._await(self._entries.delete_matching(b"*"))


def _encoded(key: Any) -> bytes:
    return str(key).encode(errors="surrogatepass")


def _number(options: Mapping[str, Any], name: str, default: float, least: float) -> float:
    """Return a numeric option, of which None means no limit. It may be text, as from an environment variable."""
    given = options.get(name, default)
    with suppress(TypeError, ValueError):
        if (number := UNLIMITED if given is None else float(given)) >= least:
            return min(number, UNLIMITED)
    raise ImproperlyConfigured(f"The cache's option {name} is {given!r}; it must be a number of at least {least}.")
