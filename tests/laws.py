"""Shared checks of the join and codec laws, and loaders for both implementations of the kernels."""

from __future__ import annotations

import importlib
import os
from collections.abc import Callable, Iterable, Sequence
from types import SimpleNamespace
from typing import Any, TypeVar

from crdtsync import kernels
from tests.lengths import cases

State = TypeVar("State")
SHARED = {"cell_carry", "decode_slots", "encode_log", "encode_row"}  # plain Python in both implementations
# These kernels take stateful arguments or modify them, so they have their own tests in test_requests.py, test_table.py,
# test_memtable.py and test_bulk.py.
STATEFUL = {"operations_read", "table_rows", "layer_find", "layer_log", "layer_put", "layer_rows",
             "log_read", "pairs_take", "row_read", "table_read", "wall_ms"}  # fmt: skip
STATEFUL |= {name for name in kernels.__all__ if name.startswith("fast_")}  # decorators: test_fast_paths.py
STATEFUL |= {"tree_walk"}  # reads a file: test_quick_verify.py
STATEFUL |= {"write_batch", "write_zeros"}  # test_small_batches.py, test_group_commit.py
STATEFUL |= {"write_request"}  # test_request_writes.py
STATEFUL |= {name for name in kernels.__all__ if name.startswith(("small_", "register_response_"))}  # test_shortcuts.py
STATEFUL |= {"block_head", "blocks_merge", "blocks_write"}  # test_blocks.py
STATEFUL |= {"entries_pack", "entries_unpack"}  # test_table.py
STATEFUL |= {"keys_between", "keys_bounds", "layer_last", "layer_scan", "layers_newer"}  # test_memtable.py
STATEFUL |= {"batch_records", "batch_registers"}  # test_bulk_in_batches.py
STATEFUL |= {"items_read", "maps_read", "registers_read"}  # test_ranges.py, test_fast_paths.py, test_extensions.py
STATEFUL |= {"layer_put_records", "puts_unpack", "table_records"}  # test_packing.py
STATEFUL |= {"records_keys", "records_rows"}  # likewise
STATEFUL |= {"listing_gather", "listing_reach", "listing_rows", "listing_split"}  # test_record_chunks.py
STATEFUL |= {"map_prefix", "puts_overlap", "records_check", "records_pack", "records_unpack"}  # likewise
STATEFUL |= {"push_pack", "push_unpack"}  # fast paths, compared with protobuf in test_small_pushes.py
STATEFUL |= {"deadlines_note", "deadlines_pass", "scopes_remove"}  # test_expiry.py
STATEFUL |= {"tombstones_horizon", "tombstones_logged", "tombstones_stable"}  # likewise
STATEFUL |= {"tombstones_encode", "tombstones_uncache"}  # likewise
BULK = {
    "cells_gather",
    "cells_step",
    "cells_sum",
    "images_of",
    "latests_set",
    "listings_merge",
    "payloads_pack",
    "presences_add",
    "singles_gather",
    "texts_check",
    "texts_pack",
}
KERNELS = sorted(name for name in kernels.__all__ if name.islower() and name not in SHARED | STATEFUL | BULK)
PURE_PARTS = (
    "varint",
    "vectors",
    "rows",
    "operations",
    "joins",
    "keys",
    "columns",
    "digest",
    "chunks",
    "tokens",
    "values",
)


def implementations() -> list[str]:
    """Return the kernel implementations to test: both, unless this is a build without a compiler."""
    return ["pure"] if os.environ.get("CRDTSYNC_PURE", "0") not in ("", "0") else ["pure", "native"]


def seeds(count: int) -> range:
    """Return seeds for random histories, scaled by `cases`. The much slower pure kernels get a fifth as many."""
    return range(cases(count if kernels.IMPLEMENTATION == "native" else count // 5))


def load(name: str) -> Any:
    """Load an implementation, ignoring CRDTSYNC_KERNELS. Raise ImportError if the compiled one is not built."""
    if name == "native":
        return importlib.import_module("crdtsync._native")
    parts = [importlib.import_module(f"crdtsync.kernels.pure.{part}") for part in PURE_PARTS]
    return SimpleNamespace(**{call: next(getattr(p, call) for p in parts if hasattr(p, call)) for call in KERNELS})


def outcome(call: Callable[..., Any], *args: Any) -> tuple[str, Any]:
    """Return a call's result or error in a comparable form."""
    try:
        result = call(*args)
    except (ValueError, TypeError, OverflowError, LookupError) as error:
        return type(error).__name__, str(error)
    return type(result).__name__, result


def check_join_laws(join: Callable[[State, State], State], states: Sequence[State]) -> None:
    """Assert that `join` is commutative, associative, idempotent and inflationary on all triples of `states`."""
    for x in states:
        assert join(x, x) == x, "not idempotent"
        for y in states:
            xy = join(x, y)
            assert xy == join(y, x), "not commutative"
            assert join(x, xy) == xy == join(xy, y), "not inflationary"
            for z in states:
                assert join(xy, z) == join(x, join(y, z)), "not associative"


def check_any_order(
    join: Callable[[State, State], State], states: Sequence[State], orders: Iterable[Sequence[int]]
) -> None:
    """Assert that joining `states` in each of `orders`, which may repeat states, gives the same result."""
    results = []
    for order in orders:
        joined = states[order[0]]
        for number in order[1:]:
            joined = join(joined, states[number])
        results.append(joined)
    assert all(result == results[0] for result in results)


def check_round_trip(encode: Callable[[Any], bytes], decode: Callable[[bytes], Any], value: Any) -> None:
    """Assert that `value` survives a round trip and re-encodes to the same bytes."""
    data = encode(value)
    assert decode(data) == value
    assert encode(decode(data)) == data
