"""`crdtsync hub plan`: what a start with a hub file would create, change and delete.  See docs/guide/hub-safety.md.

    plan(crdtsync.hub.load("hub.toml"))                                        # a first start
    plan(crdtsync.hub.load("hub.toml"), crdtsync.connect("127.0.0.1:7410"))    # from the state that a node has

The hub's state is copied to a temporary store.  The hub's own stages read the sources into that copy, and the targets
are compared with it.  The gate's policy says what would wait.  Neither a system nor the hub's state is written to.

| module      | job                                                                    |
|-------------|------------------------------------------------------------------------|
| `planner`   | runs the steps, and reports a system that fails                        |
| `objects`   | finds the hub's own objects, and the settings that it would alter      |
| `sources`   | reads the systems, and the edits of services, into the copy            |
| `arrival`   | compares the rows of a joining database with the earlier records       |
| `subsets`   | computes which rows a system with a subset gets                        |
| `targets`   | finds the writes to each system                                        |
| `actions`   | finds the shipments, cancellations and notes that would be sent        |
| `outcome`   | collects the result                                                    |
"""

from crdtsync.hub.runtime.plan.planner import plan

__all__ = ["plan"]
