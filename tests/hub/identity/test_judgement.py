from dataclasses import replace

import msgspec
import pytest

from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.rules.identity.judgement import Use, judge
from crdtsync.hub.rules.identity.known import Known

SOURCE, TARGET, CACHE = Use(True, False), Use(False, False), Use(False, True)


def mark(counter, hub="ours"):
    return [Mark(hub, "erp", counter)]


LIVE = Identity({"server": "1", "database": "5"}, "a", mark(200), renewable_ids=["database"], instance="i", history="h")
FILE = Identity({}, "a", mark(200), instance="i")
SHOP = Identity({"shop": "1"}, "a")
OTHER = {"server": "2", "database": "5"}
CLONE = {"address": "b", "instance": "j"}
STANDBY = {**CLONE, "history": "h2", "predecessors": ["h"]}

CASES = {
    "a restart": (LIVE, {"instance": "j"}, SOURCE, "same"),
    "another name of the host": (LIVE, {"address": "b"}, SOURCE, "same"),
    "a snapshot": (LIVE, {"marks": mark(3), "instance": "j"}, SOURCE, "went back"),
    "a dump from before the hub": (LIVE, {"marks": []}, SOURCE, "went back"),
    "a database created again": (
        LIVE,
        {"ids": {"server": "1", "database": "6"}, "marks": mark(3)},
        SOURCE,
        "went back",
    ),
    "a database that took the name": (LIVE, {"ids": {"server": "1", "database": "6"}, "marks": []}, SOURCE, "doubt"),
    "a dump on another server": (LIVE, {"ids": OTHER}, SOURCE, "doubt"),
    "a clone": (LIVE, CLONE, SOURCE, "doubt"),
    "a standby": (LIVE, STANDBY, SOURCE, "successor"),
    "a standby that lagged": (LIVE, {**STANDBY, "marks": mark(198), "promoted": 101}, SOURCE, "successor"),
    "a clone that ran beside it": (LIVE, {**STANDBY, "marks": mark(198), "promoted": 99}, SOURCE, "doubt"),
    "a standby of long ago": (LIVE, {**STANDBY, "marks": mark(3)}, SOURCE, "doubt"),
    "a new and empty target": (LIVE, {"ids": OTHER, "marks": [], "is_empty": True}, TARGET, "went back"),
    "a new and empty source": (LIVE, {"ids": OTHER, "marks": [], "is_empty": True}, SOURCE, "doubt"),
    "an empty database elsewhere": (LIVE, {**CLONE, "marks": [], "is_empty": True}, TARGET, "doubt"),
    "an empty cache elsewhere": (FILE, {**CLONE, "marks": [], "is_empty": True}, CACHE, "went back"),
    "a full cache elsewhere": (FILE, {**CLONE, "marks": []}, CACHE, "doubt"),
    "a cache that was written since its restart": (FILE, {"marks": []}, CACHE, "went back"),
    "the cache of another hub": (FILE, {"marks": mark(1, "theirs")}, CACHE, "doubt"),
    "another file in its place": (FILE, {"marks": []}, TARGET, "doubt"),
    "a second hub": (FILE, {"marks": mark(200) + mark(900, "theirs")}, TARGET, "same"),
    "a new domain of the shop": (SHOP, {"address": "b"}, SOURCE, "same"),
    "another shop": (SHOP, {"ids": {"shop": "2"}}, SOURCE, "doubt"),
}


@pytest.mark.parametrize(("before", "change", "use", "kind"), CASES.values(), ids=CASES)
def test_a_system_is_recognised_or_doubted(before, change, use, kind):
    known = msgspec.structs.replace(Known("ours").updated(before), busy=100)
    assert judge(known, replace(before, **change), use, {}).kind == kind
