"""Bulk calls: read or write many objects at once, as columns of keys and values.

A bulk write is one batch: it is atomic, on every peer too, and takes one WAL record. Its effect is that of the same
single writes in order. crdtsync.rows.columns lists the accepted column types.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Protocol, TypeVar, cast

from crdtsync.datatypes import flag, gcounter, gset, lwwregister, mvregister, orset, pncounter
from crdtsync.datatypes.registry import BY_NAME, TYPES
from crdtsync.errors import CrdtsyncError, InvalidValue
from crdtsync.handles.base import SLICE
from crdtsync.handles.key_calls import KeyCalls
from crdtsync.handles.lazy_numpy import load_columns
from crdtsync.handles.results import Item
from crdtsync.kernels import batch_registers
from crdtsync.rows import values
from crdtsync.rows.amounts import STEP_MAX
from crdtsync.rows.keys import top
from crdtsync.rows.txn import Verb

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from crdtsync.handles.base import Operation
    from crdtsync.rows.columns import Arguments, Array, Columns, Texts

T = TypeVar("T")
INCREMENTS = {pncounter.NAME: pncounter.ADD, gcounter.NAME: gcounter.INCREMENT}
ADDS = {orset.NAME: orset.ADD, gset.NAME: gset.ADD}
SETS = {lwwregister.NAME: lwwregister.SET, mvregister.NAME: mvregister.SET}
ROWS = 65_536  # default number of objects per page of `columns`


class Backend(Protocol):
    """The methods of a local or remote bucket that bulk calls use."""

    depth_max: int
    key_bytes_max: int
    value_bytes_max: int

    def refused(self, error: CrdtsyncError) -> CrdtsyncError: ...

    def write_all(self, operations: list[Operation]) -> None: ...

    def batch(self) -> AbstractContextManager[Any]: ...

    def items(self, prefix: str = "") -> Iterator[Item]: ...

    def write_columns(self, verb: Verb, code: bytes, keys: Texts, arguments: Arguments) -> None:
        """Apply one operation per key, atomically."""

    def values_of(self, code: bytes, names: Texts) -> Iterable[Any]:
        """Return the values of objects of one type, in the order of `names`."""

    def read_columns(self, code: bytes, keys: Texts) -> Array:
        """Return the values of objects of one type as an array, in the order of `keys`."""

    def scan_columns(self, prefix: str, code: bytes, rows: int) -> Iterator[Columns]:
        """Yield the objects of one type under `prefix`, in key order, in pages of `rows` objects."""


class BulkCalls(KeyCalls):
    """The bulk calls of buckets, nodes and clients."""

    __slots__ = ()

    @property
    def _bulk(self) -> Backend:
        """The bucket that the calls go to."""
        raise NotImplementedError

    def increment_many(self, keys: Any, amounts: Any = 1, *, type: str = pncounter.NAME) -> None:
        """Add to many counters. `amounts` is one int for all keys, or a column as long as `keys`.

        Amounts for the same key add up. `type` is "pncounter" or "gcounter". Raises InvalidKey, InvalidValue,
        CounterOverflow or NegativeStep with the position of the bad entry, or BatchTooLarge; nothing is changed then.
        """
        verb, code = self._verb(INCREMENTS, type)
        minimum = 0 if verb is gcounter.INCREMENT else -STEP_MAX
        self._write(verb, code, keys, lambda columns, texts: columns.steps_of(amounts, texts, minimum))

    def add_many(self, keys: Any, elements: Any, *, type: str = orset.NAME) -> None:
        """Add elements[i] to the set under keys[i]. `type` is "orset" or "gset".

        Raises InvalidKey, InvalidValue, ValueTooLarge or BatchTooLarge; nothing is changed then.
        """
        verb, code = self._verb(ADDS, type)

        def elements_of(columns: Any, texts: Texts) -> Arguments:
            packed: Arguments = columns.packed_of(elements, "elements", texts, *self._encoding(values.encode_element))
            columns.check_elements(texts, packed)
            return packed

        self._write(verb, code, keys, elements_of)

    def set_many(self, keys: Any, values: Any, *, type: str = lwwregister.NAME) -> None:
        """Set the register under keys[i] to values[i]. If a key is repeated, its last value wins.

        `type` is "lwwregister" or "mvregister". Raises the same errors as `add_many`.
        """
        verb, code = self._verb(SETS, type)
        if verb is lwwregister.SET and batch_registers(self._bulk, verb, keys, values):
            return
        encoding = self._encoding(_encode)
        self._write(verb, code, keys, lambda columns, texts: columns.packed_of(values, "values", texts, *encoding))

    def read_many(self, keys: Any, *, type: str = pncounter.NAME) -> Array:
        """Return the values of the objects of one type under `keys`, in order. A missing object has its empty value.

        The array is int64 for counters, bool for flags, and holds Python objects for other types. Each value is read
        consistently. Raises InvalidKey, InvalidValue, and CounterOverflow for a sum that does not fit in 64 bits.
        """
        backend = self._bulk
        size_max = backend.key_bytes_max
        code, texts = self._with_columns(lambda columns: (_code(type), columns.keys_of(keys, size_max)))
        return backend.read_columns(code, texts)

    def read_list(self, keys: list[str], *, type: str) -> list[Any]:
        """Return the values of `read_many` as a list."""
        found: list[Any] = self.read_many(keys, type=type).tolist()
        return found

    def columns(self, prefix: str = "", *, type: str = pncounter.NAME, rows: int = ROWS) -> Iterator[Columns]:
        """Yield the objects of one type whose key starts with `prefix`, in key order, up to `rows` at a time.

        In each Columns, `keys` is a Texts and `values` an array like that of `read_many`. As with `items`, concurrent
        changes may or may not be included. Raises InvalidKey, InvalidValue, CounterOverflow.
        """
        backend = self._bulk
        code = self._with_columns(lambda columns: _code(type))
        if not isinstance(rows, int) or rows < 1:
            raise backend.refused(InvalidValue(f"rows is {rows!r}; it must be an int of at least 1.", hint=""))
        return backend.scan_columns(prefix, code, rows)

    # -- helpers

    def _verb(self, verbs: dict[str, Verb], type: str) -> tuple[Verb, bytes]:
        if type not in verbs:
            names = " or ".join(verbs)
            raise self._bulk.refused(InvalidValue(f"type is {type!r}; here it may be {names}.", hint=""))
        return verbs[type], BY_NAME[type].code

    def _encoding(self, encode: Callable[..., bytes]) -> tuple[Callable[[Any], bytes], int]:
        backend = self._bulk
        size_max = backend.value_bytes_max
        return partial(encode, depth_max=backend.depth_max, bytes_max=size_max), size_max

    def _write(self, verb: Verb, code: bytes, keys: Any, arguments: Callable[[Any, Texts], Arguments]) -> None:
        backend = self._bulk

        def checked(columns: Any) -> tuple[Texts, Arguments]:
            texts = columns.keys_of(keys, backend.key_bytes_max)
            return texts, arguments(columns, texts)

        texts, given = self._with_columns(checked)
        if len(texts):
            backend.write_columns(verb, code, texts, given)

    def _with_columns(self, check: Callable[[Any], T]) -> T:
        """Return the result of calling `check` with the columns module, counting any CrdtsyncError that it raises."""
        columns = load_columns()
        try:
            return check(columns)
        except CrdtsyncError as error:
            raise self._bulk.refused(error) from error.__cause__


_encode = values.encode


def _code(type: str) -> bytes:
    if type not in BY_NAME:
        raise InvalidValue(f"There is no type {type!r}.", hint=f"Types are {', '.join(sorted(BY_NAME))}.")
    return BY_NAME[type].code


def operations_of(verb: Verb, code: bytes, keys: Texts, arguments: Arguments) -> Iterator[Operation]:
    """Yield the operations for validated columns."""
    for key, argument in zip(keys.tolist(), arguments.tolist(), strict=True):
        if argument != 0:  # adding 0 is not a write
            yield verb, top(key, code), argument


def write_each(backend: Backend, operations: Iterable[Operation]) -> None:
    """Write operations in a new batch, or add them to the open one."""
    rest = iter(operations)
    with backend.batch():
        while some := list(islice(rest, SLICE)):  # so that a batch that is too large fails before all are made
            backend.write_all(some)


def column_of(code: bytes, found: Iterable[Any], keys: Sized) -> Array:
    """Return the values of objects of one type as an array with one entry per key."""
    from crdtsync.rows import columns

    if code in (gcounter.CODE, pncounter.CODE):
        return columns.numbers(found, cast("Texts", keys))
    return columns.booleans(found, len(keys)) if code == flag.CODE else columns.objects(found, len(keys))


def scan_items(backend: Backend, prefix: str, code: bytes, rows: int) -> Iterator[Columns]:
    """Yield pages of the objects of one type, by filtering the listing of all objects."""
    type = TYPES[code].name
    found = (item for item in backend.items(prefix) if item.type == type)
    while page := list(islice(found, rows)):
        yield page_of(backend.refused, code, page)


def page_of(refused: Callable[[CrdtsyncError], CrdtsyncError], code: bytes, items: Sequence[Item]) -> Columns:
    """Convert items of one type to columns."""
    from crdtsync.rows import columns

    keys = columns.keys_of([item.key for item in items])
    try:
        return columns.Columns(keys, column_of(code, (item.value for item in items), keys))
    except CrdtsyncError as error:
        raise refused(error) from None
