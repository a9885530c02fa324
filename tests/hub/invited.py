"""Runs some databases of a hub file as invited sites, without a token or certificates.

The file has all databases, as `hub init --to` writes it.  The office runs it without those of the sites.
"""

from pathlib import Path

import crdtsync.hub
from crdtsync.config import site_buckets
from crdtsync.errors import BucketLoading
from crdtsync.hub.config.editor import as_list
from crdtsync.hub.config.sites import branch
from crdtsync.hub.store import sites
from crdtsync.hub.store.sites import Site
from crdtsync.hub.store.state import State
from tests.hub.clock import clock

FIRST_COPY_SECONDS = 60


def for_office(document, systems):
    """Return the document without these systems."""
    flows = (flow for flow in document["flows"] if set(as_list(flow["system"])).isdisjoint(systems))
    own = {name: keys for name, keys in document["systems"].items() if name not in systems}
    return document | {"hub": document.get("hub", {}) | {"sites": True}, "systems": own, "flows": list(flows)}


def register(office, document, nodes):
    """Store at the office's node that the sites have joined.  `nodes` has their names by system."""
    store, source = State(office), next(iter(document["systems"]))
    sites.note_office_node(store)
    for system, name in nodes.items():
        keys = document["systems"][system]
        site = Site(name, "joined", keys.get("subset", ""), source, keys["type"], system=system)
        if sites.load(store, name) != site:
            sites.save(store, site)


def run_site(node, document, system, folder):
    """Return a site's hub on the virtual clock.  A new one waits for the office.  `folder` has the database."""
    keys = {key: value for key, value in document["systems"][system].items() if key != "subset"}
    keys |= {"nodes": [node.name], "path": str(Path(folder, keys["path"]))}
    own = branch.own_file(system, {"hub": {"bucket": site_buckets(node.name)[0]}, "systems": {system: keys}}, None, {})
    deadline = clock.monotonic() + FIRST_COPY_SECONDS
    while True:
        try:
            return crdtsync.hub.run(node, own, scheduler=clock.virtual)
        except BucketLoading:
            if clock.monotonic() > deadline:
                raise
            clock.sleep(0.1)
