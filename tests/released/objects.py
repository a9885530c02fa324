"""The Python interface as live objects, and whether a member still accepts the calls that it once did.

Members are looked up on real instances, so they may move into compiled base classes or become instance attributes.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from importlib import import_module
from inspect import Parameter, Signature
from pathlib import Path
from typing import Any

import crdtsync

from .hub_objects import hub_objects

ATTRIBUTE, PROTOCOL = "attribute", "protocol"  # PROTOCOL: a special method such as __iter__
BINDING_ERROR = r"keyword|positional|required|takes .*argument|multiple values"
TYPES = ("gcounter", "pncounter", "gset", "orset", "lwwregister", "mvregister", "flag", "map", "rankedregister",
         "maxregister", "minregister", "fwwregister", "ledger", "boundedcounter", "sortedset",
         "decimalcounter")  # fmt: skip
MODULES = ("", ".aio", ".backup", ".client", ".node", ".service", ".ops.metrics", ".ops.logs", ".ops.cli.main", ".sim",
           ".sim.study", ".web", ".testing", ".testing.shopify", ".testing.woocommerce", ".redis",
           ".django")  # fmt: skip


@contextmanager
def live_objects(directory: Path) -> Iterator[dict[str, Any]]:
    """The public modules, and one instance of everything that their calls return."""
    found: dict[str, Any] = {f"crdtsync{name}": import_module(f"crdtsync{name}") for name in MODULES}
    with ExitStack() as stack:
        enter = stack.enter_context
        node = enter(crdtsync.open(directory / "node"))
        server = enter(crdtsync.serve(node))
        client = enter(crdtsync.connect(server.address))
        for name, root in (("node", node), ("client", client)):
            found |= _family(name, root) | {f"{name}.watch()": enter(root.watch())}
        with node.batch() as batch:
            node.pncounter("stock").increment()
        summary = node.backup(file := directory / "backup")
        backup, columns = found["crdtsync.backup"], next(iter(node.columns()))
        found |= {
            "server": server, "node.aio": node.aio, "node.rescue": node.rescue, "node.batch()": batch,
            "node.health()": node.health(), "node.backup()": summary, "node.restore()": node.restore(file),
            "node.backup_stream()": enter(node.backup_stream()), "client.stream()": enter(client.stream()),
            "item": next(iter(node.items())), "change": found["node.watch()"].next(20),
            "columns": columns, "texts": columns.keys, "error": crdtsync.CrdtsyncError("message"),
            "backup.verify()": backup.verify([file]),
            "backup.restore()": backup.restore([file], directory / "restored"),
            "MetricsServer()": found["crdtsync.ops.metrics"].MetricsServer(node, "127.0.0.1:0"),
            "serve_redis()": enter(found["crdtsync.redis"].serve_redis(node, "127.0.0.1:0")),
        }  # fmt: skip
        found |= _feed_objects(node, client, stack) | _testing_objects(found, stack) | hub_objects(directory, stack)
        runner = enter(asyncio.Runner())
        found |= runner.run(_async_objects(node, server.address, stack, runner))
        yield found


def _feed_objects(node: crdtsync.Node, client: crdtsync.Client, stack: ExitStack) -> dict[str, Any]:
    consumer = stack.enter_context(node.consumer("embedded"))
    seats = node.boundedcounter("seats")
    seats.increment()
    return {
        "node.consumer()": consumer,
        "client.consumer()": stack.enter_context(client.consumer("remote")),
        "ChangeBatch()": consumer.next(20),
        "ConsumerInfo()": node.consumers()[0],
        "reservation": seats.reserve(1),
    }


def _testing_objects(modules: dict[str, Any], stack: ExitStack) -> dict[str, Any]:
    enter = stack.enter_context
    cluster = enter(modules["crdtsync.testing"].Cluster(1))
    return {
        "Cluster()": cluster,
        "SyncProgress()": cluster.add_edge(buckets=["default"]).sync_now(20),
        "ShopifyStandIn()": enter(modules["crdtsync.testing.shopify"].ShopifyStandIn()),
        "WooCommerceStandIn()": enter(modules["crdtsync.testing.woocommerce"].WooCommerceStandIn()),
    }


def _family(name: str, root: Any) -> dict[str, Any]:
    return {name: root, f"{name}.bucket()": root.bucket("b")} | {
        f"{name}.{kind}()": getattr(root, kind)("key") for kind in TYPES
    }


async def _async_objects(node: crdtsync.Node, address: str, stack: ExitStack, runner: asyncio.Runner) -> dict[str, Any]:
    client = await crdtsync.aio.connect(address)
    stack.callback(lambda: runner.run(client.close()))
    return _family("aio_client", client) | {
        "aio_client.watch()": client.watch(), "aio_client.stream()": client.stream(),
        "aio_client.batch()": client.batch(), "node.aio.batch()": node.aio.batch(),
        "node.aio.watch()": stack.enter_context(closing(node.aio.watch())),
    }  # fmt: skip


def describe(owner: Any, name: str) -> str:
    """ATTRIBUTE, or a signature such as "async (key, type=None, *, sync=False)"."""
    if inspect.isdatadescriptor(inspect.getattr_static(owner, name, None)) or not callable(getattr(owner, name)):
        return ATTRIBUTE
    member = getattr(owner, name)
    parameters = [
        each.replace(annotation=each.empty, default=each.default if _is_literal(each.default) else ...)
        for each in inspect.signature(member).parameters.values()
    ]
    return "async " * inspect.iscoroutinefunction(member) + str(Signature(parameters)).replace("=Ellipsis", "=...")


def _is_literal(default: Any) -> bool:
    return default is Parameter.empty or default in (None, ()) or type(default) in (bool, int, float, str, bytes)


def incompatibility(owner: Any, name: str, released: str) -> str:
    """Why code written against the `released` description would break; "" if it would not."""
    if released == PROTOCOL:
        return "" if getattr(type(owner), name, None) else "is missing"
    if released == ATTRIBUTE and inspect.isdatadescriptor(inspect.getattr_static(owner, name, None)):
        return ""  # not evaluated: a property may do I/O or return a coroutine
    if not hasattr(owner, name):
        return "is missing"
    member = getattr(owner, name)
    if released == ATTRIBUTE:
        return "has become a method" if inspect.isroutine(member) else ""
    if not callable(member):
        return "is no longer callable"
    if inspect.iscoroutinefunction(member) != released.startswith("async "):
        return "has changed between blocking and async"
    old = inspect.signature(eval(f"lambda {released.removeprefix('async ')[1:-1]}: None", {"inf": math.inf}))
    try:
        new = inspect.signature(member)
    except ValueError:  # compiled without a signature
        return _refused_call(member, old)
    return _changed_parameter(old, new) or _refused_call(new.bind, old)


def _changed_parameter(old: Signature, new: Signature) -> str:
    for position, (name, before) in enumerate(old.parameters.items()):
        now = new.parameters.get(name)
        if now is None:
            continue  # acceptable only if **kwargs takes it, which `_refused_call` finds out
        if before.kind is before.POSITIONAL_OR_KEYWORD and list(new.parameters).index(name) != position:
            return f"has moved its parameter {name}"
        if before.default not in (before.empty, ...) and now.default != before.default:
            return f"has changed the default of {name}"
    return ""


def _refused_call(call: Any, old: Signature) -> str:
    """Try the shortest call, the most positional one and the one with most keywords, with placeholder arguments."""
    everything = list(old.parameters.values())
    required = [each for each in everything if each.default is each.empty]
    for parameters, by_name in ((required, False), (everything, False), (everything, True)):
        by_name &= all(each.kind is not each.VAR_POSITIONAL for each in parameters)
        keywords = {Parameter.KEYWORD_ONLY, Parameter.VAR_KEYWORD, *[Parameter.POSITIONAL_OR_KEYWORD] * by_name}
        args = [object() for each in parameters if each.kind not in keywords]
        kwargs = {each.name: object() for each in parameters if each.kind in keywords}
        try:
            result = call(*args, **kwargs)
            if inspect.iscoroutine(result):  # an async wrapper passes its arguments on only once it runs
                with closing(result):
                    if parameters:  # the placeholders are refused before any I/O; a call without any would go ahead
                        result.send(None)
        except Exception as error:  # any other error means that it took the arguments and refused their values
            if type(error) is TypeError and re.search(BINDING_ERROR, str(error)):
                return f"refuses a released call: {error}"
    return ""
