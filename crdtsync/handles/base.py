"""The base class of all handles, and the backend interface that they call."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from crdtsync.datatypes import expiry
from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import CrdtsyncError
from crdtsync.kernels import HandleState, Writer, value_pack, values_pack
from crdtsync.rows import times, values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

if TYPE_CHECKING:
    import typing_extensions

    T = typing_extensions.TypeVar("T", default=Any)  # a handle's value type; Any if it is not given
else:
    T = TypeVar("T")
R = TypeVar("R")
Operation = tuple[Verb, Place, Any]  # what a handle asks of its backend; the last part is the argument

SLICE = 1000  # elements that an iteration fetches at a time


class Backend(Protocol):
    """A local or remote bucket. Elements and payloads are canonically encoded, and errors are CrdtsyncErrors."""

    name: str
    depth_max: int  # ClusterSettings.depth_max
    key_bytes_max: int  # ClusterSettings.key_bytes_max
    value_bytes_max: int  # ClusterSettings.value_bytes_max
    batch_bytes_max: int  # ClusterSettings.batch_bytes_max, or the limit of a request if that is lower

    @property
    def writer(self) -> Writer | None:
        """The fast path for single writes to the bucket `name`, or None if the backend has none."""

    @property
    def batch_writer(self) -> Any:
        """The `BatchWriter` of the bucket's batches."""

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count and log an error, and return it for the caller to raise."""

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        """Apply an operation now, or add it to the open batch."""

    def write_all(self, operations: list[Operation]) -> None:
        """Apply several operations atomically, or add them to the open batch."""

    def call(self, verb: Verb, place: Place, argument: Any) -> Any:
        """Run an operation and return its result. In a batch, record it, or raise BatchMisuse if `verb.returns`."""

    def lookup(self, places: list[Place]) -> list[dict[str, Any]]:
        """Return {type name: value} of the objects at each of these untyped places, and the value of each map."""

    def lock(self, key: str, owner: str, places: list[Place]) -> list[dict[str, Any]]:
        """Lock a key, and then return `lookup(places)`. It does not wait, but raises KeyLocked."""

    def unlock(self, key: str, owner: str) -> None:
        """Undo `lock`, or give up waiting for it."""

    def view(self, place: Place, name: str) -> Any:
        """Return a named view of the object. "ttl" is the seconds until it expires, or None; "version" is its key's."""

    def value(self, place: Place) -> Any:
        """Return the object's value, read consistently."""

    def exists(self, place: Place) -> bool:
        """Return whether the object has a live row."""

    def contains(self, place: Place, element: bytes) -> bool:
        """Return whether a set contains the element."""

    def count(self, place: Place) -> int:
        """Return the number of elements in a set."""

    def elements(self, place: Place, after: bytes, limit: int) -> list[bytes]:
        """Return the next `limit` elements after `after`, in byte order. Only the last page is shorter."""

    def fields(self, place: Place) -> list[str]:
        """Return the names of a map's visible fields, in byte order."""


def expiry_operations(place: Place, ttl: times.Duration | None) -> list[Operation]:
    """Return the operation that sets the TTL of a key or field; [] if `ttl` is None. Raises InvalidValue."""
    return [] if ttl is None else [(expiry.EXPIRE, place, values.pack_floats(times.duration_us(ttl) / 1e6))]


class Handle(HandleState):
    """A reference to one object of one type, under a key or in a map field."""

    __slots__ = ()
    CODE = b""
    _backend: Backend
    _place: Place

    @property
    def key(self) -> str:
        """The key that holds the object."""
        return self._place.name

    @property
    def path(self) -> tuple[str, ...]:
        """The field names that lead to the object inside the key's map; () if it is not in a map."""
        return self._place.fields

    @property
    def exists(self) -> bool:
        """Whether the object holds anything. This distinguishes a register set to None from an empty one."""
        return self._backend.exists(self._place)

    def _encode(self, value: Any) -> bytes:
        try:
            return values.encode(value, self._backend.depth_max, self._backend.value_bytes_max)
        except CrdtsyncError as error:
            raise self._backend.refused(error) from error.__cause__

    def _checked(self, check: Callable[..., R], *arguments: Any) -> R:
        """Return `check(*arguments)`, counting and logging any CrdtsyncError that it raises."""
        try:
            return check(*arguments)
        except CrdtsyncError as error:
            raise self._backend.refused(error) from error.__cause__

    def _write_for(self, ttl: times.Duration, verb: Verb, value: Any) -> None:
        """Apply an operation that takes a value, and set the TTL in the same batch."""
        backend, place = self._backend, self._place
        payload = value_pack(value, backend.value_bytes_max) or self._encode(value)
        try:
            deadline = expiry_operations(place, ttl)
        except CrdtsyncError as error:
            raise backend.refused(error) from None
        backend.write_all([(verb, place, payload), *deadline])

    def _arguments(self, *arguments: Any) -> list[bytes]:
        return values_pack(arguments, self._backend.value_bytes_max, self._encode)

    def _element(self, value: Any) -> bytes:
        try:
            return values.encode_element(value, self._backend.depth_max, self._backend.value_bytes_max)
        except CrdtsyncError as error:
            raise self._backend.refused(error) from error.__cause__

    def __repr__(self) -> str:
        path = "".join(f"[{field!r}]" for field in self._place.fields)
        return f"<{TYPES[self.CODE].name} {self._place.name!r}{path}>"
