"""What every source and every sink must do, as the user of a hub sees it.

A connector's test file subclasses these and supplies a `target` or `origin` fixture.  The entity is `item`, with a key,
a text `title` and an integer `quantity`.
"""

from tests.system.integration.waiting import until

ENTITY = """
[hub]
listen = "127.0.0.1:0"

[entities.item.fields]
title = { type = "string" }
quantity = { type = "integer" }
"""
AWKWARD = 'O\'Neil "x"; DROP TABLE items; --\n=1+1 %s {0} \\ é 日本 \U0001f6d2'
SECONDS = 40


class SinkContract:
    """The `target` fixture has:

    - `toml`: a system and a flow that writes `item` to it.
    - `read()`: {key: (title, quantity)} as a reader of the target sees it now.  For a log, fold its messages.
    """

    def test_sink_gets_what_was_there_and_what_changes(self, hub, target):
        first = hub(ENTITY)
        first.node.map("item:A-1").update({"title": "Kettle", "quantity": 1})
        first.stop()
        node = hub(ENTITY + target.toml).node
        until(lambda: target.read() == {"A-1": ("Kettle", 1)}, SECONDS)
        node.map("item:B 2/é").update({"title": AWKWARD, "quantity": 0})
        for quantity in range(2, 30):
            node.map("item:A-1")["quantity"] = quantity
        until(lambda: target.read() == {"A-1": ("Kettle", 29), "B 2/é": (AWKWARD, 0)}, SECONDS)
        node.delete("item:A-1")
        until(lambda: target.read() == {"B 2/é": (AWKWARD, 0)}, SECONDS)

    def test_sink_resumes_and_takes_repeats(self, hub, target):
        first = hub(ENTITY + target.toml)
        node = first.node
        node.update_many({f"item:K{n}": {"title": "old", "quantity": n} for n in range(25)})
        until(lambda: len(target.read()) == 25, SECONDS)
        first.stop()
        for info in node.consumers():  # as if the hub had been killed before each commit
            if info.name.startswith("hub:"):
                node.delete_consumer(info.name)
        node.map("item:K3")["title"] = "new"
        node.delete("item:K4")
        second = hub(ENTITY + target.toml)
        expected = {f"K{n}": ("new" if n == 3 else "old", n) for n in range(25) if n != 4}
        until(lambda: target.read() == expected, SECONDS)
        assert not list(second.node.keys("~hub/dead/"))


class SourceContract:
    """The `origin` fixture has:

    - `toml`: a system and a flow that reads `item` from it; a polled system needs a short `poll_interval`.
    - `put(key, title, quantity)` creates or changes a record in the system.
    - `delete(key)`, unless the system cannot report deletions.
    - `attach(hub)`, optional: called with each hub that starts, for a system that sends webhooks to `hub.address`.
    - `offline = False`, optional, if changes that are made while no hub runs cannot reach it later.
    """

    def start(self, hub, origin):
        running = hub(ENTITY + origin.toml)
        getattr(origin, "attach", lambda _: None)(running)
        return running

    def test_source_brings_creations_changes_and_deletions(self, hub, origin):
        node = self.start(hub, origin).node
        origin.put("A-1", "Kettle", 1)
        origin.put("B 2/é", AWKWARD, 0)
        until(lambda: items(node) == {"A-1": ("Kettle", 1), "B 2/é": (AWKWARD, 0)}, SECONDS)
        for quantity in range(2, 12):
            origin.put("A-1", "Kettle", quantity)
        until(lambda: items(node)["A-1"] == ("Kettle", 11), SECONDS)
        if hasattr(origin, "delete"):
            origin.delete("A-1")
            until(lambda: items(node) == {"B 2/é": (AWKWARD, 0)}, SECONDS)
        assert not list(node.keys("~hub/dead/"))

    def test_source_resumes_after_a_restart(self, hub, origin):
        first = self.start(hub, origin)
        for n in range(12):
            origin.put(f"K{n}", "old", n)
        until(lambda: len(items(first.node)) == 12, SECONDS)
        first.stop()
        second = None if getattr(origin, "offline", True) else self.start(hub, origin)
        origin.put("K3", "new", 3)
        origin.put("K12", "old", 12)
        second = second or self.start(hub, origin)
        expected = {f"K{n}": ("new" if n == 3 else "old", n) for n in range(13)}
        until(lambda: items(second.node) == expected, SECONDS)


def items(node):
    return {item.key[5:]: (item.value.get("title"), item.value.get("quantity")) for item in node.items("item:")}
