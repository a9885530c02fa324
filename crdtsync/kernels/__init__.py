"""The kernels: the hot, byte-level routines that encode, validate and merge rows.

Every kernel exists twice: compiled (`crdtsync._native`, built from native/) and in Python (`crdtsync.kernels.pure`,
which documents the formats and rules). Import kernels from this module, which selects the compiled ones if they load.
The environment variable CRDTSYNC_KERNELS=native|pure forces a choice, and the import fails with ImportError if that
choice cannot be loaded. `IMPLEMENTATION` names the one in use.

Conventions: an `image` is an encoded row, and a `clock` is a version vector, {local actor index: seq}. Malformed bytes
raise ValueError with the problem and its offset. Numbers out of range raise OverflowError.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

from crdtsync.kernels.pure.fast_write import BY_ELEMENT, BY_GROWTH, BY_PRESENCE, BY_STEP, BY_VALUE, BY_VALUES, SLOW_PATH
from crdtsync.kernels.pure.operations import cell_carry
from crdtsync.kernels.pure.packed_records import PACKED_RECORD
from crdtsync.kernels.pure.record_chunks import map_prefix
from crdtsync.kernels.pure.records import BY_FIELDS
from crdtsync.kernels.pure.requests import TAKES_GROWTH, TAKES_NOTHING, TAKES_STEP, TAKES_VALUE
from crdtsync.kernels.pure.table import LENGTH, LOG_KEY, NUMBER, PLAIN, PLAIN_MAX, TableChanges, encode_log, encode_row
from crdtsync.kernels.pure.wal_tail import RECORD, RUN, SEALED, SLOTS_SIZE, decode_slots

PRESENCE, VALUES, LATEST, CELL = 0, 1, 2, 3

_forced = os.environ.get("CRDTSYNC_KERNELS", "")
if _forced not in ("", "native", "pure"):
    raise ImportError(f"CRDTSYNC_KERNELS must be native or pure, not {_forced!r}")


def _native_loads() -> bool:
    """Return whether to use the compiled kernels. Raises ImportError if they are forced but missing."""
    if _forced == "pure":
        return False
    try:
        import crdtsync._native  # noqa: F401
    except ImportError as error:
        if _forced == "native":
            raise ImportError(
                "CRDTSYNC_KERNELS=native, but the compiled kernels cannot be loaded: "
                f"{error}.  Build them with `python setup.py build_ext --inplace`."
            ) from error
        return False
    return True


IMPLEMENTATION = "native" if _native_loads() else "pure"
if not getattr(sys, "_is_gil_enabled", lambda: True)():  # free-threaded build; loading the extension enables the GIL
    raise ImportError("crdtsync needs Python's global interpreter lock, which is off. Set PYTHON_GIL=1.")

if TYPE_CHECKING or IMPLEMENTATION == "pure":
    from crdtsync.kernels.pure.batches import (
        BatchState,
        batch_records,
        batch_registers,
        fast_enter,
        fast_exit,
        write_batch,
        write_request,
    )
    from crdtsync.kernels.pure.block_writer import blocks_write
    from crdtsync.kernels.pure.blocks import BlockCursor, block_head, blocks_merge
    from crdtsync.kernels.pure.bulk import (
        BulkRows,
        cells_gather,
        cells_step,
        cells_sum,
        images_of,
        latests_set,
        listings_merge,
        payloads_pack,
        presences_add,
        singles_gather,
        texts_check,
        texts_pack,
    )
    from crdtsync.kernels.pure.chunks import pairs_pack, part_check, part_distinct, part_rows, records_check, rows_merge
    from crdtsync.kernels.pure.columns import (
        rows_actors,
        rows_beyond,
        rows_newer,
        rows_pack,
        rows_remap,
        rows_size,
        rows_unpack,
    )
    from crdtsync.kernels.pure.digest import rows_digest
    from crdtsync.kernels.pure.drafts import Draft
    from crdtsync.kernels.pure.entries import Entries
    from crdtsync.kernels.pure.expiry import deadlines_note, deadlines_pass, scopes_remove
    from crdtsync.kernels.pure.fast_read import fast_field, fast_item, fast_key, fast_value, items_read, maps_read
    from crdtsync.kernels.pure.fast_write import GCounterBase, PNCounterBase, Signal, Writer, wall_ms
    from crdtsync.kernels.pure.feed import PrefixFilter
    from crdtsync.kernels.pure.frames import push_pack, push_unpack
    from crdtsync.kernels.pure.handles import Handles, Places, fast_handle, fast_set
    from crdtsync.kernels.pure.joins import row_conflict, row_join, row_repair, rows_join
    from crdtsync.kernels.pure.keys import (
        keys_between,
        keys_bounds,
        keys_named,
        keys_pack,
        keys_remap,
        keys_unpack,
        name_prefix,
    )
    from crdtsync.kernels.pure.memtable import (
        layer_find,
        layer_last,
        layer_log,
        layer_put,
        layer_put_records,
        layer_rows,
        layer_scan,
        layers_newer,
    )
    from crdtsync.kernels.pure.objects import ObjectCache, SetSize
    from crdtsync.kernels.pure.operations import (
        cell_add,
        cell_at,
        cell_reset,
        latest_set,
        presence_add,
        presence_remove,
        values_set,
    )
    from crdtsync.kernels.pure.packed_entries import puts_overlap, puts_unpack
    from crdtsync.kernels.pure.packed_records import records_keys, records_rows, table_records
    from crdtsync.kernels.pure.pages import tree_walk
    from crdtsync.kernels.pure.record_chunks import (
        listing_gather,
        listing_reach,
        listing_rows,
        listing_split,
        records_pack,
        records_unpack,
    )
    from crdtsync.kernels.pure.records import FastRecords
    from crdtsync.kernels.pure.requests import operations_read
    from crdtsync.kernels.pure.rows import (
        row_cell,
        row_cell_value,
        row_context,
        row_covered,
        row_dead,
        row_kind,
        row_latest,
        row_live_dots,
        row_log_dots,
        row_payloads,
    )
    from crdtsync.kernels.pure.small_calls import (
        register_response_pack,
        register_response_read,
        small_read_pack,
        small_read_read,
        small_write_pack,
        small_write_read,
    )
    from crdtsync.kernels.pure.sorting import Sorter
    from crdtsync.kernels.pure.state import BucketState, CacheState, HandleState, LayerState, PlaceState
    from crdtsync.kernels.pure.sync_queue import SyncQueue
    from crdtsync.kernels.pure.table import (
        entries_pack,
        entries_unpack,
        log_read,
        pairs_take,
        row_read,
        table_read,
        table_rows,
    )
    from crdtsync.kernels.pure.tokens import token_unwrap, token_wrap
    from crdtsync.kernels.pure.tombstones import (
        tombstones_encode,
        tombstones_horizon,
        tombstones_logged,
        tombstones_stable,
        tombstones_uncache,
    )
    from crdtsync.kernels.pure.values import registers_read, value_pack
    from crdtsync.kernels.pure.varint import varint_decode, varint_encode
    from crdtsync.kernels.pure.vectors import vector_covers, vector_join, vector_missing
    from crdtsync.kernels.pure.wal_tail import WalTail, write_zeros
else:
    from crdtsync._native import (
        BatchState,
        BlockCursor,
        BucketState,
        BulkRows,
        CacheState,
        Draft,
        Entries,
        FastRecords,
        GCounterBase,
        Handles,
        HandleState,
        LayerState,
        ObjectCache,
        Places,
        PlaceState,
        PNCounterBase,
        PrefixFilter,
        SetSize,
        Signal,
        Sorter,
        SyncQueue,
        WalTail,
        Writer,
        batch_records,
        batch_registers,
        block_head,
        blocks_merge,
        blocks_write,
        cell_add,
        cell_at,
        cell_reset,
        cells_gather,
        cells_step,
        cells_sum,
        deadlines_note,
        deadlines_pass,
        entries_pack,
        entries_unpack,
        fast_enter,
        fast_exit,
        fast_field,
        fast_handle,
        fast_item,
        fast_key,
        fast_set,
        fast_value,
        images_of,
        items_read,
        keys_between,
        keys_bounds,
        keys_named,
        keys_pack,
        keys_remap,
        keys_unpack,
        latest_set,
        latests_set,
        layer_find,
        layer_last,
        layer_log,
        layer_put,
        layer_put_records,
        layer_rows,
        layer_scan,
        layers_newer,
        listing_gather,
        listing_reach,
        listing_rows,
        listing_split,
        listings_merge,
        log_read,
        maps_read,
        name_prefix,
        operations_read,
        pairs_pack,
        pairs_take,
        part_check,
        part_distinct,
        part_rows,
        payloads_pack,
        presence_add,
        presence_remove,
        presences_add,
        push_pack,
        push_unpack,
        puts_overlap,
        puts_unpack,
        records_check,
        records_keys,
        records_pack,
        records_rows,
        records_unpack,
        register_response_pack,
        register_response_read,
        registers_read,
        row_cell,
        row_cell_value,
        row_conflict,
        row_context,
        row_covered,
        row_dead,
        row_join,
        row_kind,
        row_latest,
        row_live_dots,
        row_log_dots,
        row_payloads,
        row_read,
        row_repair,
        rows_actors,
        rows_beyond,
        rows_digest,
        rows_join,
        rows_merge,
        rows_newer,
        rows_pack,
        rows_remap,
        rows_size,
        rows_unpack,
        scopes_remove,
        singles_gather,
        small_read_pack,
        small_read_read,
        small_write_pack,
        small_write_read,
        table_read,
        table_records,
        table_rows,
        texts_check,
        texts_pack,
        token_unwrap,
        token_wrap,
        tombstones_encode,
        tombstones_horizon,
        tombstones_logged,
        tombstones_stable,
        tombstones_uncache,
        tree_walk,
        value_pack,
        values_set,
        varint_decode,
        varint_encode,
        vector_covers,
        vector_join,
        vector_missing,
        wall_ms,
        write_batch,
        write_request,
        write_zeros,
    )

__all__ = [
    "BY_ELEMENT",
    "BY_FIELDS",
    "BY_GROWTH",
    "BY_PRESENCE",
    "BY_STEP",
    "BY_VALUE",
    "BY_VALUES",
    "CELL",
    "IMPLEMENTATION",
    "LATEST",
    "LENGTH",
    "LOG_KEY",
    "NUMBER",
    "PACKED_RECORD",
    "PLAIN",
    "PLAIN_MAX",
    "PRESENCE",
    "RECORD",
    "RUN",
    "SEALED",
    "SLOTS_SIZE",
    "SLOW_PATH",
    "TAKES_GROWTH",
    "TAKES_NOTHING",
    "TAKES_STEP",
    "TAKES_VALUE",
    "VALUES",
    "BatchState",
    "BlockCursor",
    "BucketState",
    "BulkRows",
    "CacheState",
    "Draft",
    "Entries",
    "FastRecords",
    "GCounterBase",
    "HandleState",
    "Handles",
    "LayerState",
    "ObjectCache",
    "PNCounterBase",
    "PlaceState",
    "Places",
    "PrefixFilter",
    "SetSize",
    "Signal",
    "Sorter",
    "SyncQueue",
    "TableChanges",
    "WalTail",
    "Writer",
    "batch_records",
    "batch_registers",
    "block_head",
    "blocks_merge",
    "blocks_write",
    "cell_add",
    "cell_at",
    "cell_carry",
    "cell_reset",
    "cells_gather",
    "cells_step",
    "cells_sum",
    "deadlines_note",
    "deadlines_pass",
    "decode_slots",
    "encode_log",
    "encode_row",
    "entries_pack",
    "entries_unpack",
    "fast_enter",
    "fast_exit",
    "fast_field",
    "fast_handle",
    "fast_item",
    "fast_key",
    "fast_set",
    "fast_value",
    "images_of",
    "items_read",
    "keys_between",
    "keys_bounds",
    "keys_named",
    "keys_pack",
    "keys_remap",
    "keys_unpack",
    "latest_set",
    "latests_set",
    "layer_find",
    "layer_last",
    "layer_log",
    "layer_put",
    "layer_put_records",
    "layer_rows",
    "layer_scan",
    "layers_newer",
    "listing_gather",
    "listing_reach",
    "listing_rows",
    "listing_split",
    "listings_merge",
    "log_read",
    "map_prefix",
    "maps_read",
    "name_prefix",
    "operations_read",
    "pairs_pack",
    "pairs_take",
    "part_check",
    "part_distinct",
    "part_rows",
    "payloads_pack",
    "presence_add",
    "presence_remove",
    "presences_add",
    "push_pack",
    "push_unpack",
    "puts_overlap",
    "puts_unpack",
    "records_check",
    "records_keys",
    "records_pack",
    "records_rows",
    "records_unpack",
    "register_response_pack",
    "register_response_read",
    "registers_read",
    "row_cell",
    "row_cell_value",
    "row_conflict",
    "row_context",
    "row_covered",
    "row_dead",
    "row_join",
    "row_kind",
    "row_latest",
    "row_live_dots",
    "row_log_dots",
    "row_payloads",
    "row_read",
    "row_repair",
    "rows_actors",
    "rows_beyond",
    "rows_digest",
    "rows_join",
    "rows_merge",
    "rows_newer",
    "rows_pack",
    "rows_remap",
    "rows_size",
    "rows_unpack",
    "scopes_remove",
    "singles_gather",
    "small_read_pack",
    "small_read_read",
    "small_write_pack",
    "small_write_read",
    "table_read",
    "table_records",
    "table_rows",
    "texts_check",
    "texts_pack",
    "token_unwrap",
    "token_wrap",
    "tombstones_encode",
    "tombstones_horizon",
    "tombstones_logged",
    "tombstones_stable",
    "tombstones_uncache",
    "tree_walk",
    "value_pack",
    "values_set",
    "varint_decode",
    "varint_encode",
    "vector_covers",
    "vector_join",
    "vector_missing",
    "wall_ms",
    "write_batch",
    "write_request",
    "write_zeros",
]
