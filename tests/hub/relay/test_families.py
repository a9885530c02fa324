"""A kind of row that nobody has listed would silently stay on its side of the relay."""

import importlib
import re
from pathlib import Path

import crdtsync.hub
from crdtsync.hub.relay.families import FAMILIES
from crdtsync.hub.store import state

DEFINITION = re.compile(r"^([A-Z_]+) = (?:\w+\.)?(?:ROOT|FOR_OFFICE) \+ ", re.MULTILINE)
NOT_LISTED = {
    "other code of the relay writes or reads them": """e/ changes/ segments/ changes-renamed/ open-spans/ span-pulses/
        invited/ invited/leaving/ invited/released/ invited/rules/ invited/owners/ invited/served/ invited/relaying
        invited/dangling/ invited/stale/ invited/released-id/ invited/grants/ invited/grant-secrets/
        invited/revoked-grants/""",
    "only the office uses them": """found/ held-levels/ duplicate-answers/ lost/ concurrent/ policies/ converted/
        departures/ shared/ copies/heads/ copies/pages/ counter-log/compared counter-log/noted/ invited/former/
        inventory/file seen-tables/ alerts/early alerts/causes/ alerts/given-up/ counter-log/accepted/ set-aside/
        checked""",
    "each side has its own": """cursors/ log-places/ flow-starts/ changes-from/ forced/ unnoted/ sent/ drawn/
        privacy/ emptied-counters/""",
    "a site has no partitions": "partitions/ dispatched/ unread/",
    "a site has no derived entities": "derived/ computed/ recomputed/ purged/",
    "a site has no shops": "documents/ rereads/ contested/ aliases/ people/ lists/ lines/ passed/ actions/",
    "a site has no sagas": """former-keys/ saga-runs/ saga-answers/ saga-requests/ saga-sent/ saga-related/ saga-epochs/
        saga-triggers/ saga-fields/ saga-outlines/""",
    "they only group other prefixes": "counter-log/ renames/office/",
}


def prefixes():
    """Yield the constants that name rows of the hub's state, without its root."""
    package = Path(crdtsync.hub.__file__).parent
    for path in package.rglob("*.py"):
        module = ".".join(("crdtsync.hub", *path.relative_to(package).with_suffix("").parts))
        for name in DEFINITION.findall(path.read_text(encoding="utf-8")):
            if (value := getattr(importlib.import_module(module), name)).startswith(state.ROOT):
                yield value.removeprefix(state.ROOT)


def test_each_kind_of_row_crosses_or_has_a_reason_not_to():
    listed = {family.prefix.removesuffix("*/").removesuffix("*") for family in FAMILIES if not family.is_log}
    assert set(prefixes()) - listed == {prefix for some in NOT_LISTED.values() for prefix in some.split()}
