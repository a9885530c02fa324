"""Latencies in standard HDR histograms, with three significant digits from a nanosecond to an hour."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from crdtsync.errors import ExtraMissing
from crdtsync.support.extras import install_advice

HIGHEST = 3_600_000_000_000  # ns
DIGITS = 3
PERCENTILES = (50.0, 90.0, 95.0, 99.0, 99.9, 99.99)
TAIL_MIN = 10  # values needed above a percentile for it to be more than noise
POINTS = (*(f"p{at:g}" for at in PERCENTILES), "max")  # suffixes of the figures that `percentiles` returns


def empty() -> Any:
    """Return a new histogram. Raises ExtraMissing."""
    return _hdrh()(1, HIGHEST, DIGITS)


def record(histogram: Any, nanoseconds: int) -> None:
    """Record one latency, capped at an hour."""
    histogram.record_value(min(max(1, nanoseconds), HIGHEST))


def of(times: Iterable[int]) -> Any:
    """Return a histogram of times in ns. Raises ExtraMissing."""
    histogram = empty()
    for nanoseconds in times:
        record(histogram, nanoseconds)
    return histogram


def packed(histogram: Any) -> str:
    """Encode a histogram as text (V2, compressed, base64)."""
    return str(histogram.encode().decode())


def unpacked(text: str) -> Any:
    """Decode a histogram from text."""
    return _hdrh().decode(text.encode())


def percentiles(histogram: Any, prefix: str) -> dict[str, float]:
    """Return {"PREFIX_p50": ..., "PREFIX_max": ...} in ms, omitting percentiles that have too few values."""
    reliable = [at for at in PERCENTILES if enough(histogram, at)]
    found = {f"{prefix}_p{at:g}": histogram.get_value_at_percentile(at) / 1e6 for at in reliable}
    return {**found, f"{prefix}_max": histogram.get_max_value() / 1e6}


def enough(histogram: Any, percentile: float) -> bool:
    """Return whether at least `TAIL_MIN` values lie above a percentile."""
    return bool(histogram.get_total_count() * (100 - percentile) >= 100 * TAIL_MIN)


def _hdrh() -> Any:
    try:
        from hdrh.histogram import HdrHistogram
    except ImportError as missing:
        raise ExtraMissing("Benchmarks need hdrhistogram.", hint=install_advice("bench")) from missing
    return HdrHistogram
