"""Nanoseconds per call of each kernel (per row for column kernels).

    python -m benchmarks.micro.kernels [--repetitions N] [KERNEL ...]

Times are medians of the repetitions, in thread CPU time, which a busy machine disturbs less.
"""

from __future__ import annotations

import argparse
import platform
import statistics
import time
from collections.abc import Callable, Sequence
from typing import Any

from crdtsync import kernels

ROWS = 1000  # rows of the column kernels
REPETITION_NS = 2e7  # time that one repetition aims at, in ns
IDS = (11, 5, 7, 3)
Args = tuple[Any, ...]


def single_cases(k: Any) -> dict[str, Args]:
    """Return arguments for single-row kernels: a hot cell, an element with two writers, a 40-byte register."""
    cell = k.cell_add(None, 0, 1, 5, 0)
    for seq in range(2, 1000):
        cell = k.cell_add(cell, 0, seq, 3, 0)
    added = k.presence_add(k.presence_add(None, 1, 70_000), 0, 9)
    register = k.latest_set(None, 1, 5, 112_000_000_000_000_000, b"v" * 40)
    values = k.row_repair(k.values_set(None, 0, 3, b"v" * 40), k.values_set(None, 1, 5, b"w" * 40), IDS)
    clock = {0: 999, 1: 70_000}
    return {
        "varint_encode": (112_000_000_000_000_000,),
        "varint_decode": (k.varint_encode(112_000_000_000_000_000), 0),
        "row_kind": (cell,),
        "row_context": (added,),
        "row_dead": (cell,),
        "row_log_dots": (added,),
        "row_live_dots": (added,),
        "row_covered": (added, clock),
        "row_payloads": (values,),
        "row_latest": (register,),
        "row_cell": (cell,),
        "row_cell_value": (cell,),
        "presence_add": (added, 0, 1000),
        "presence_remove": (added, 0, 1000),
        "values_set": (values, 0, 1000, b"x" * 40),
        "latest_set": (register, 0, 1000, 112_000_000_000_000_001, b"x" * 40),
        "cell_add": (cell, 0, 1000, 1, 0),
        "cell_reset": (cell, 1, 70_001),
        "row_join": (cell, k.cell_add(cell, 0, 1000, 1, 0), clock, IDS),
        "row_join (element)": (added, k.presence_add(added, 2, 4), clock, IDS),
        "row_join (register)": (register, k.latest_set(register, 0, 1, 112_000_000_000_000_002, b"y"), clock, IDS),
        "row_join (new)": (None, k.presence_add(None, 2, 4), clock, IDS),
        "row_join (covered)": (added, added, clock, IDS),
        "row_repair": (cell, k.cell_add(cell, 0, 1000, 1, 0), IDS),
        "row_conflict": (register, k.latest_set(None, 0, 1, 112_000_000_000_000_002, b"y")),
    }


def column_cases(k: Any) -> dict[str, Args]:
    """Return arguments for column kernels: a thousand set elements, each with two writers."""
    old = [(b"product:%06d:tags\0o\xa4sale" % n, k.presence_add(None, 0, n + 1)) for n in range(ROWS)]
    rows = [(key, k.presence_add(image, 1, n + 1)) for n, (key, image) in enumerate(old)]
    positions, mapping = {0: 1, 1: 0}, [1, 0]
    keys, images = k.rows_pack(rows, positions)
    unpacked = k.rows_unpack(ROWS, keys, images, 2)
    news, bucket = [image for _, image in rows], k.BucketState()
    bucket.active = k.LayerState()
    bucket.active.loose = dict(old)
    return {
        "keys_pack": ([key for key, _ in rows], positions),
        "keys_unpack": (ROWS, keys, 2),
        "keys_remap": ([key for key, _ in unpacked], mapping),
        "rows_pack": (k.Entries(rows), positions),
        "rows_unpack": (ROWS, keys, images, 2),
        "part_check": (ROWS, keys, images, 2, 2**62, 16, 2**20),
        "part_rows": (ROWS, keys, images, mapping),
        "rows_merge": (bucket, k.Entries(rows), {0: ROWS}, IDS, 0),
        "rows_merge (new)": (None, k.Entries(rows), {}, IDS, 0),
        "pairs_pack": ([key for key, _ in rows], news),
        "rows_newer": (rows, {}),
        "rows_actors": (k.Entries(rows),),
        "rows_beyond": (rows, {0: ROWS, 1: ROWS}),
        "rows_digest": (rows,),
    }


def per_call(call: Callable[..., Any], args: Args, repetitions: int) -> float:
    """Return the median nanoseconds per call, including loop overhead."""
    begin = time.thread_time_ns()
    call(*args)
    calls = max(1, int(REPETITION_NS / max(time.thread_time_ns() - begin, 100)))
    return statistics.median(loop(call, args, calls) for _ in range(repetitions))


def loop(call: Callable[..., Any], args: Args, calls: int) -> float:
    """Return the mean nanoseconds per call in one loop."""
    begin = time.thread_time_ns()
    for _ in range(calls):
        call(*args)
    return (time.thread_time_ns() - begin) / calls


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kernels", nargs="*", help="kernels to measure (default: all)")
    parser.add_argument("--repetitions", type=int, default=7, help="default 7")
    options = parser.parse_args(argv)
    singles, columns = single_cases(kernels), column_cases(kernels)
    print(f"Python {platform.python_version()}, {platform.machine()}, median of {options.repetitions} repetitions")
    print(f"{'kernel':<22} {'ns':>10}")
    for label, args in (singles | columns).items():
        name = label.split()[0]
        if options.kernels and name not in options.kernels:
            continue
        share = 1 if label in singles else ROWS
        nanoseconds = per_call(getattr(kernels, name), args, options.repetitions) / share
        unit = "" if label in singles else "  per row"
        print(f"{label:<22} {nanoseconds:>10.0f}{unit}")


if __name__ == "__main__":
    main()
