"""Moves a sequence past the ids of new rows without a round trip.  Long ways are left to `ids.advance_sequences`."""

from __future__ import annotations

from crdtsync.hub.connectors.postgres.at_once.script import requirement
from crdtsync.hub.connectors.postgres.ids import RANGE_GAP_MIN, Sequence


def advancing_sql(sequence: Sequence, numbers: list[int], *, stops_at_gap: bool) -> list[str]:
    """Return statements that take all numbers up to those which are near, and fail if any other is in the way.

    `stops_at_gap`: numbers that are not near belong to another database's range.
    """
    last = "pg_sequence_last_value(seqrelid)"
    usable = f"SELECT seqincrement step, seqmax, {last} FROM pg_sequence WHERE seqrelid = {sequence.oid}"
    usable += " AND has_sequence_privilege(seqrelid, 'usage') OFFSET 0"
    ahead = f"({usable}) s (step, most, reached), unnest(ARRAY{numbers}::numeric[]) n"
    ahead += " WHERE n <= most - step AND (n - step >= reached) IS NOT FALSE"
    is_near = f"n - reached <= {RANGE_GAP_MIN} * step"
    steps = f"(SELECT max(div(n - reached, step)) FROM {ahead} AND {is_near})"
    left = f"{ahead} AND ({is_near}) IS NOT FALSE" if stops_at_gap else ahead
    return [
        f"SELECT count(nextval({sequence.oid})) FROM generate_series(1, {steps})",
        f"SELECT {requirement('count(*) = 0')} FROM {left}",
    ]
