"""Known bugs, which show that the simulator finds bugs.  Each is a change to the text of a function of the hub."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from types import CodeType
from typing import NamedTuple


class Plant(NamedTuple):
    name: str
    description: str
    module: str  # within `crdtsync.hub`
    function: str  # its qualified name
    old: str  # occurs once in the function
    new: str


PLANTS = [
    Plant(
        "repeated-deletion",
        "A deletion that is read again after a rename deletes the record that has its key now.",
        "stages.edits.keys",
        "KeyReader._is_repeated_deletion",
        "if not self._is_repeat(work, arrival):",
        "if True:",
    ),
    Plant(
        "repeated-rename",
        "A change of key that is read again renames the record that has the old key now.",
        "stages.edits.keys",
        "KeyReader._changed_row",
        " or self._is_repeat(work, reading.arrival):",
        ":",
    ),
    Plant(
        "forgotten-departure",
        "A record that passes through a key erases the version with which a row has left it.",
        "stages.merge.renaming",
        "Renamer._left_behind",
        "Link(max(link.version, places.last_change))",
        "Link(link.version)",
    ),
    Plant(
        "newcomers-values",
        "A new row that shares a key for a moment makes all values of the earlier row count as edits.",
        "stages.edits.overlaps",
        "Overlaps.take_back",
        "in earlier.items():",
        "in ():",
    ),
    Plant(
        "lost-newcomer",
        "A new row under the key of one that is being renamed is lost if the hub stops just after the rename.",
        "stages.edits.keys",
        "KeyReader.locate",
        "if old_key and old_key != key:  #",
        "if located.is_renamed and old_key:  #",
    ),
    Plant(
        "half-transaction",
        "The pages of a source's transaction are delivered as they are read.",
        "stages.inbound.transactions",
        "WholeTransactions.apply",
        "ends=not page.unfinished",
        "ends=True",
    ),
    Plant(
        "early-deletion",
        "A parent is deleted before its child has moved to another.",
        "stages.outbound.ordered.transaction",
        "Transaction._write_rows",
        "some = [item for item in some if not item.write.deleted]\n",
        "pass\n",
    ),
    Plant(
        "dropped-retry",
        "A write with the result `retry` counts as delivered.",
        "stages.outbound.delivery",
        "Delivery._count_attempts",
        'if result.status == "ok":',
        'if result.status in ("ok", "retry"):',
    ),
    Plant(
        "unchecked-reconnection",
        "A system's identity is checked at the first connection and by the timer, but not on a reconnection.",
        "stages.core.identity_guard",
        "Guard.admit",
        "if connector.scans_cheaply or has_failed or not is_recent:",
        "if self._passed_at is None:",
    ),
    Plant(
        "stranger",
        "Whichever database answers at an address passes for the known one.",
        "rules.identity.judgement",
        "judge",
        "if not obstacle:",
        "if is_at_address:",
    ),
    Plant(
        "no-brake",
        "Deletions pass without a question although they exceed `explicit_deletes_max`.",
        "kit.gate_policy",
        "judge",
        "return _judge_reported(flow, harm)",
        "return Verdict()",
    ),
    Plant(
        "short-brake",
        "The brake counts the deletions of one page, and not those of a minute.",
        "stages.inbound.brakes",
        "Brake.weigh",
        "self._pages[0].time < now - WINDOW_SECONDS",
        "True",
    ),
    Plant(
        "unpaired-row",
        "Of several rows that the hub inserts together, the last gets no pair of ids.",
        "rules.ids.writing",
        "Writer._insert",
        "self._pair(pairs, ids)",
        "self._pair(pairs, dict(list(ids.items())[: max(len(ids) - 1, 1)]))",
    ),
    Plant(
        "forgotten-return",
        "A cancellation revises its sale although a count lies between the two, so the goods never return.",
        "commerce.stock.movements",
        "MovementReader._revisions",
        "if is_later_event and (is_first_return or self._follows_count(work, record, line, when)):",
        "if False:",
    ),
    Plant(
        "blind-write",
        "A product is written to the shop although it has been edited there since the hub last read it.",
        "connectors.woocommerce.writer",
        "Writer._reduced",
        "if present.deleted or _has_other_values(present.data, write):",
        "if present.deleted:",
    ),
    Plant(
        "repeated-note",
        "A note or the announcement of a shipment is added again when its write is repeated.",
        "connectors.woocommerce.order_writes",
        "OrderWriter.add_note",
        "self._notes_with(path, comment)",
        "False",
    ),
]


@contextmanager
def planted(name: str) -> Iterator[None]:
    """Within it, the hub has that bug.  An empty name plants none.  Raises LookupError if the code has changed."""
    if not name:
        yield
        return
    (plant,) = (each for each in PLANTS if each.name == name)
    owner: object = import_module(f"crdtsync.hub.{plant.module}")
    for part in plant.function.split("."):
        owner = inspect.getattr_static(owner, part)
    function = inspect.unwrap(getattr(owner, "fget", owner))  # type: ignore[arg-type]
    source, original = textwrap.dedent(inspect.getsource(function)), function.__code__
    if source.count(plant.old) != 1:
        raise LookupError(f"The bug {name} cannot be planted: {plant.function} must contain {plant.old!r} once.")
    module = compile(source.replace(plant.old, plant.new), f"<{name}>", "exec")
    codes = (each for each in module.co_consts if isinstance(each, CodeType))  # from 3.14, annotations have one too
    (function.__code__,) = (each for each in codes if each.co_name == original.co_name)
    try:
        yield
    finally:
        function.__code__ = original
