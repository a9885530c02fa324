"""The workloads that the options of `crdtsync bench cluster` stand for."""

from __future__ import annotations

from msgspec.structs import replace

from crdtsync.devtools.bench.drivers import cluster, driver
from crdtsync.devtools.bench.sample import params_of
from crdtsync.devtools.bench.workload import Params, Target, Workload, find

NODES, LORO = "crdtsync-cluster", "loro-cluster"
RUNNING_WRITES = 10_000  # the default for each client of a running cluster, whose writes are round trips


def workload_of(kind: str, size: str, changes: Params, running: int = 0) -> Workload:
    """Return the workload of a type, with its parameters at a size and then changed. Raises ConfigError.

    `running` is the number of an operator's nodes, if those are measured. Such a workload has no peer and no target.
    """
    packaged = _part_of_suite(kind)
    params = packaged.at(size)
    if running:
        params |= {"nodes": str(running), "writes": min(RUNNING_WRITES, int(params["writes"]))}
    params |= changes
    params_of(driver(packaged.driver), params)
    if running:
        name, title = f"running-{packaged.name}", f"{packaged.title}, through clients of running nodes"
        return replace(packaged, name=name, title=title, params=params, systems=(NODES,), targets=())
    return replace(packaged, params=params, targets=_targets(packaged, params))


def _part_of_suite(kind: str) -> Workload:
    """Return the suite's workload reduced to one type. It has no note, since the command prints its own."""
    whole, prefix = find("cluster"), f"{kind}_"
    own = (target for target in whole.targets if target.figure.startswith(prefix))
    return replace(
        whole, name=f"{whole.name}-{kind}", title=f"{whole.title}: {cluster.TYPES[kind]}", note="", suite=None,
        params=whole.params | {"type": kind},
        targets=tuple(replace(target, figure=target.figure.removeprefix(prefix)) for target in own),
    )  # fmt: skip


def _targets(packaged: Workload, params: Params) -> tuple[Target, ...]:
    """Return the targets that apply. A smaller load keeps them, and is marked, but one of another shape does not."""
    usual, counts = packaged.params, cluster.node_counts(str(params["nodes"]))
    larger = any(int(params[name]) > int(usual[name]) for name in ("writes", "keys"))
    if larger or params["skew"] != usual["skew"] or int(usual["nodes"]) not in counts:
        return ()
    point = f"@{usual['nodes']}" if len(counts) > 1 else ""
    return tuple(replace(target, figure=target.figure + point) for target in packaged.targets)
