"""Generates the golden backups for the current format: `python -m tests.backup.golden`.

Committed golden backups are never changed. There is an empty backup, a full one with every type, long keys and several
buckets, and an incremental one that lists kept rows.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

from crdtsync import Node
from tests.backup.helpers import SECONDS, contents, fill, opened, tombstones_collected
from tests.system.integration.waiting import until

GOLDEN = Path(__file__).parents[1] / "golden" / "backup-v1"


def describe(node: Node) -> dict[str, Any]:
    """Return the state that a restore must reproduce."""
    buckets = {
        name: {
            "clock": sorted(node.bucket(name).clock().items()),
            "floor": sorted(node._store.buckets.floor(name).items()),
            "stamp_floor": node._store.buckets.stamp_floor(name),
        }
        for name in node.buckets()
    }
    return {"digest": node.digest(), "contents": contents(node), "buckets": buckets}


def make(target: Path) -> None:
    """Write the backups and the expected state after restoring each."""
    target.mkdir(parents=True)
    with opened(None, name="golden") as node:
        node.backup(target / "empty.backup")
        fill(node, 5)
        until(tombstones_collected(node), SECONDS)
        node.backup(target / "full.backup")
        full = describe(node)
        node.orset("tags").discard("tag-2")
        node.lwwregister("price").clear()
        node.delete("stock")
        node.bucket("second").mvregister("draft").set({"after": None})
        until(tombstones_collected(node), SECONDS)
        assert node.backup(target / "more.backup", since=target / "full.backup").kept
        expected = {"full": full, "more": describe(node)}
    (target / "expected.json").write_text(json.dumps(expected, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    if GOLDEN.exists():
        sys.exit(f"{GOLDEN} already exists and must not change. Use a new directory for a new format.")
    make(GOLDEN)
