"""A target `shop` in memory with the tables `item` and `note`, and the keeper of its items."""

from crdtsync.hub.connector import Write
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.stages.kept import jobs, pages
from crdtsync.hub.stages.kept.keeper import Keeper
from tests.hub.helpers import flow
from tests.hub.scripted import system

UNDO = "undo-1"


def write(key, name=None, **details):
    """Return a deletion, or with a name an update."""
    data = {} if name is None else {"name": name}
    return Write(key, {"id": key}, data, data, deleted=name is None, **details)


class Shelf:
    def __init__(self, stages, scripts, keys="", *, direction="out", top=""):
        text = f"{top}\n[entities.item]\nresource = 'item'\n[entities.note]\nresource = 'note'\n"
        text += system("erp", "Stream") + flow("erp", "in") + flow("erp", "in", entity="note")
        text += system("shop", "Tables") + flow("shop", direction, f"name = 'shop.item'\n{keys}")
        text += flow("shop", "out", entity="note")
        self.stages, self.shop = stages.start(text), scripts["shop"]
        self.store, self.route = stages.store, stages.routes["shop.item"]
        self.connector, self.keeper = connect(stages.config, "shop", self.store), Keeper(stages.pipeline, self.route)
        for key in "123456":
            self.shop.add_row(key, "item", name="Lamp", shelf="top")

    def keep(self, cause, *writes):
        """Keep the rows of these writes, and return the name of the newest page."""
        found = self.connector.look_up(self.route.flow, writes)
        self.keeper.keep(self.connector, cause, list(zip(writes, found, strict=True)))
        return max(pages.names(self.store), key=lambda name: name.stamp)

    def job(self, name):
        return jobs.Job(jobs.system_id("shop"), UNDO, name)

    def contents(self, part, kind):
        found = (getattr(page, part) for _, page in pages.load_all(self.store, pages.names(self.store)))
        return [list(pages.items_of(self.store, self.stages.pipeline.cipher, each, kind)) for each in found]

    def keys(self):
        """Return the keys of the kept rows, page by page."""
        return [[each.key for each in rows] for rows in self.contents("rows", pages.Row)]
