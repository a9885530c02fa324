"""`crdtsync demo store`: three nodes take writes on both sides of a network partition, and converge when it ends.

The nodes run in this process. Each has its own directory, and reaches the others over TCP, through proxies that the
demo can cut. The expected values are written out here, so they do not depend on the store's merge.
"""

from __future__ import annotations

import logging
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import crdtsync
from crdtsync.devtools.demo.network import ProxyNetwork
from crdtsync.devtools.ports import free_address
from crdtsync.errors import WaitTimeout
from crdtsync.node import Node

NAMES = ("berlin", "lisbon", "oslo")
PARTITION_SECONDS = 0.5  # long enough for a write to get through, if the partition did not hold
REPLICATION_TIMEOUT = 30.0  # seconds; reached only if the demo fails
INTRODUCTION = """\
Three nodes of the store converge through a network partition.
They run in this process, each with its own directory, and replicate over TCP."""
PASSED = "All three nodes have the expected values, and their digests are equal."


class Product(NamedTuple):
    """The values that one node has for the demo's product."""

    stock: int
    title: str | None
    price: int | None
    tags: str


AT_FIRST = Product(100, "Kettle", 30, "new")
WITHOUT_OSLO = Product(97, "Kettle", 25, "new, sale")
ONLY_OSLO = Product(96, "Steel kettle", 30, "")
MERGED = Product(93, "Steel kettle", 25, "sale")


def run() -> int:
    """Return 0 if every node has the expected values before, during and after the partition, and otherwise 1."""
    began = time.monotonic()
    print(INTRODUCTION)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="crdtsync-store-")))
        network = stack.enter_context(closing(ProxyNetwork(NAMES)))
        # Without a handler, Python would print the nodes' warnings about the partition between the tables.
        logger, silence = logging.getLogger("crdtsync"), logging.NullHandler()
        logger.addHandler(silence)
        stack.callback(logger.removeHandler, silence)
        nodes = [stack.enter_context(_open_node(name, folder, network)) for name in NAMES]
        passed = _create_product(nodes) and _write_in_partition(nodes, network) and _heal(nodes, network)
    print(f"\n{PASSED if passed else 'FAILED: the result is not as expected.'}")
    print(f"It took {time.monotonic() - began:.0f} s.")
    return 0 if passed else 1


def _open_node(name: str, folder: Path, network: ProxyNetwork) -> Node:
    address = free_address()
    network.set_target(name, address)
    return crdtsync.open(
        folder / name,
        name=name,
        listen=address,
        advertise=network.address(name),
        connect_proxy=network.outbound_address(name),
        join=[] if name == NAMES[0] else [network.address(NAMES[0])],
    )


def _create_product(nodes: Sequence[Node]) -> bool:
    berlin = nodes[0]
    print("\n1. berlin creates a product: a counter, a map with two fields, and a set.")
    berlin.pncounter("stock").increment(100)
    berlin.map("product").update({"title": "Kettle", "price": 30})
    berlin.orset("tags").add("new")
    return _replicate(nodes) & _check(nodes, [AT_FIRST] * 3)


def _write_in_partition(nodes: Sequence[Node], network: ProxyNetwork) -> bool:
    berlin, lisbon, oslo = nodes
    print("\n2. oslo is cut off from the others, and all three go on writing.")
    network.cut("oslo")
    print("   berlin sells 3, and lisbon lowers the price and adds the tag 'sale'.")
    berlin.pncounter("stock").decrement(3)
    lisbon.map("product")["price"] = 25
    lisbon.orset("tags").add("sale")
    print("   oslo sells 4, changes the title and removes the tag 'new'.")
    oslo.pncounter("stock").decrement(4)
    oslo.map("product")["title"] = "Steel kettle"
    oslo.orset("tags").discard("new")
    time.sleep(PARTITION_SECONDS)
    return _replicate([berlin, lisbon]) & _check(nodes, [WITHOUT_OSLO, WITHOUT_OSLO, ONLY_OSLO])


def _heal(nodes: Sequence[Node], network: ProxyNetwork) -> bool:
    print("\n3. The partition ends, and the nodes merge each other's writes.")
    network.heal("oslo")
    return _replicate(nodes) & _check(nodes, [MERGED] * 3) and len({node.digest() for node in nodes}) == 1


def _replicate(nodes: Sequence[Node]) -> bool:
    """Wait until each of the nodes has the writes of the others. Return False if that takes too long."""
    tokens = [node.token() for node in nodes]
    try:
        for node in nodes:
            for token in tokens:
                node.wait_for(token, timeout=REPLICATION_TIMEOUT)
    except WaitTimeout:
        print(f"   The writes have not reached all nodes after {REPLICATION_TIMEOUT:g} s.")
        return False
    return True


def _check(nodes: Sequence[Node], expected: Sequence[Product]) -> bool:
    """Print each node's values, and return whether all are as expected."""
    found = [_read(node) for node in nodes]
    print()
    _print_row("node", Product._fields)
    for name, has, should_have in zip(NAMES, found, expected, strict=True):
        _print_row(name, has)
        if has != should_have:
            _print_row("  expected", should_have)
    return found == list(expected)


def _read(node: Node) -> Product:
    fields, tags = node.get("product", {}), node.get("tags", ())
    return Product(node.get("stock", 0), fields.get("title"), fields.get("price"), ", ".join(sorted(tags)))


def _print_row(label: str, values: Sequence[object]) -> None:
    stock, title, price, tags = map(str, values)
    print(f"   {label:<10} {stock:>5}  {title:<12}  {price:>5}  {tags}".rstrip(), flush=True)
