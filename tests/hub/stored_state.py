"""Archives the directory of a hub that has work left: a one-way backlog, and two-way writes that await their echoes.

For an earlier release, run that release's own copy.  Call `PYTHONPATH=. python tests/hub/stored_state.py FILE.tar.xz`.
A backup would not do: after a restore, the consumers of the change feed start again.
"""

import base64
import sys
import tarfile
import tempfile
import time

import crdtsync
import crdtsync.hub
from crdtsync.hub.connector import Result
from crdtsync.hub.store import state
from tests.hub import fakes
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle

RETENTION = 'retention = { changes = "36500d" }' if state.FORMAT > 1 else ""
FILE = f"""
[hub]
pii_key = "{base64.b64encode(bytes(32)).decode()}"
{RETENTION}

[entities.person.fields]
email = {{ pii = true }}
age = "lww"

[entities.note]
""" + "".join([
    system("crm"), system("cache"), system("erp"), system("branch"),
    flow("crm", "in", entity="person"), flow("cache", "out", "pii = true", entity="person"),
    flow("erp", "both", entity="note"), flow("branch", "both", entity="note"),
])  # fmt: skip


def write_archive(path):
    systems = fakes.SYSTEMS["now"] = fakes.Systems()
    crm, erp, branch = systems["crm"], systems["erp"], systems["branch"]
    for number in range(6):
        crm.put(f"P{number}", email="ada@example.org", age=36)
        erp.put(f"N{number}", text="first", stars=1)
    with tempfile.TemporaryDirectory() as folder, crdtsync.open(folder, name="golden") as node:
        with ready(crdtsync.hub.run(node, crdtsync.hub.parse(FILE))) as running:
            settle(running)
            crm.put("P0", age=37)
            crm.delete("P1")
            branch.put("N0", stars=5)
            erp.delete("N1")
            settle(running)

            unechoed = []
            branch.answer = lambda write: unechoed.append(write) or Result()
            erp.put("N2", text="second")
            erp.put("N6", text="new", stars=2)
            until(lambda: len(unechoed) == 2)
            settle(running)

            running.pipeline.state.rows.put(state.PAUSED + "cache.person", {"time": time.time(), "by": ""})
            until(lambda: running.workers()["out/cache.person"]["state"] == "paused")
            crm.put("P2", age=38)
            crm.delete("P3")
            crm.put("P6", email="eve@example.org", age=20)
            until(lambda: node.get("person:P6"))
        node.close()
        with tarfile.open(path, "w:xz") as archive:
            archive.add(folder, ".")


if __name__ == "__main__":
    write_archive(sys.argv[1])
