"""What a handle asks of whoever holds the data, and what all handles share."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from crdtsync.datatypes import expiry
from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import CrdtsyncError
from crdtsync.handles.batches import Operation
from crdtsync.kernels import HandleState, Writer
from crdtsync.rows import times, values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

if TYPE_CHECKING:
    import typing_extensions

    T = typing_extensions.TypeVar("T", default=Any)  # what a handle holds; a bare `LWWRegister` holds anything
else:
    T = TypeVar("T")
R = TypeVar("R")

SLICE = 1000  # elements that an iteration fetches at a time


class Backend(Protocol):
    """One bucket, here or elsewhere.  Elements and payloads are canonical bytes; errors are those of the package."""

    depth_max: int  # ClusterSettings.depth_max
    key_bytes_max: int  # ClusterSettings.key_bytes_max
    value_bytes_max: int  # ClusterSettings.value_bytes_max

    @property
    def writer(self) -> Writer | None:
        """The short way of a single write, where there is one: into the bucket `name` then."""

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count and log a refusal; gives the error back, to be raised."""

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        """Do it now, or, inside a batch, note it down for the batch's end."""

    def write_all(self, operations: list[Operation]) -> None:
        """As `write`, for operations that take effect together."""

    def call(self, verb: Verb, place: Place, argument: Any) -> Any:
        """Run a verb and return its result.  Inside a batch: as `write`, or BatchMisuse if `verb.returns`."""

    def lookup(self, places: list[Place]) -> list[dict[str, Any]]:
        """{type name: value} of what lives at each of these places without a type."""

    def view(self, place: Place, name: str) -> Any:
        """One of the views of the object's type; or "ttl": seconds until the place expires, None if it does not."""

    def value(self, place: Place) -> Any:
        """The object's value, of one state."""

    def exists(self, place: Place) -> bool:
        """Whether any row of the object is live."""

    def contains(self, place: Place, element: bytes) -> bool:
        """Whether a set element is present."""

    def count(self, place: Place) -> int:
        """Number of a set's elements."""

    def elements(self, place: Place, after: bytes, limit: int) -> list[bytes]:
        """At most `limit` elements beyond `after`, in byte order; fewer only at the end."""

    def fields(self, place: Place) -> list[str]:
        """Names of a map's visible fields, in byte order."""


def expiry_operations(place: Place, ttl: times.Duration | None) -> list[Operation]:
    """The operation that gives a place's key or field a time to live; none for None.  Raises InvalidValue."""
    return [] if ttl is None else [(expiry.EXPIRE, place, values.encode(times.duration_us(ttl) / 1e6))]


class Handle(HandleState):
    """One object of one type under a key, or in a map's field."""

    __slots__ = ()
    CODE = b""
    _backend: Backend
    _place: Place

    @property
    def key(self) -> str:
        """The key that the object lives under."""
        return self._place.name

    @property
    def path(self) -> tuple[str, ...]:
        """The field names that lead to it inside the key's map; () when it is not in a map."""
        return self._place.fields

    @property
    def exists(self) -> bool:
        """Whether anything of it is stored: tells a register that holds None from one that holds nothing."""
        return self._backend.exists(self._place)

    def _encode(self, value: Any) -> bytes:
        try:
            return values.encode(value, self._backend.depth_max, self._backend.value_bytes_max)
        except CrdtsyncError as error:
            raise self._backend.refused(error) from error.__cause__

    def _checked(self, check: Callable[..., R], *arguments: Any) -> R:
        """The result of a check, whose refusal is counted."""
        try:
            return check(*arguments)
        except CrdtsyncError as error:
            raise self._backend.refused(error) from error.__cause__

    def _write_for(self, ttl: times.Duration | None, verb: Verb, argument: Any) -> None:
        """Write, and in the same batch set the time to live, if there is one."""
        self._backend.write_all([(verb, self._place, argument), *self._checked(expiry_operations, self._place, ttl)])

    def _arguments(self, *arguments: Any) -> list[bytes]:
        return [self._encode(argument) for argument in arguments]

    def _element(self, value: Any) -> bytes:
        try:
            return values.encode_element(value, self._backend.depth_max, self._backend.value_bytes_max)
        except CrdtsyncError as error:
            raise self._backend.refused(error) from error.__cause__

    def __repr__(self) -> str:
        path = "".join(f"[{field!r}]" for field in self._place.fields)
        return f"<{TYPES[self.CODE].name} {self._place.name!r}{path}>"
