"""Hubs and the simulator's systems on one virtual clock."""

import crdtsync.hub
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.systems import Database, MemoryConnector, Server
from crdtsync.hub import Event, Page
from crdtsync.hub.operations import actions, letters, views
from crdtsync.hub.operations.status import status

ITEMS = "CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT, price INTEGER)"


class Broker(Server):
    """A queue, which forgets a message once it is acknowledged."""

    TYPE = f"{__name__}:BrokerConnector"

    def __init__(self, network):
        super().__init__(network)
        self.waiting = []

    def send(self, version=None, *, deleted=False, **data):
        self.waiting.append((data, deleted, version))


class BrokerConnector(MemoryConnector):
    def stream(self, position):
        while True:
            broker, taken = self.server, list(self.server.waiting)
            yield Page([Event("items", dict(data), deleted, version=version) for data, deleted, version in taken])
            broker.waiting = [each for each in broker.waiting if not any(each is one for one in taken)]
            self.clock.sleep(0.05)


def flow(system, direction="both", extra="", table="items"):
    names = f'system = "{system}"\nentity = "{table}"\nresource = "{table}"'
    return f'\n[[flows]]\n{names}\ndirection = "{direction}"\n{extra}\n'


class Site:
    def __init__(self, time, network):
        self.time, self.network, self.cluster, self.hubs = time, network, None, {}
        self._placement = ""

    def database(self, name, schema=ITEMS):
        self.network[name] = Database(self.network, schema)
        return self.network[name]

    def broker(self, name):
        self.network[name] = Broker(self.network)
        return self.network[name]

    def start(self, flows, *, entities="[entities.items]\n", systems="", nodes="a"):
        """Start a hub on each node, in place of any that runs.  `systems` are further keys of every system."""
        self.launch(flows, entities=entities, systems=systems, nodes=nodes)
        self.wait(3 if len(nodes) == 1 else 8)

    def launch(self, flows, *, entities, systems="", nodes="a"):
        """Do the same as `start`, but let no time pass."""
        self.stop()
        if self.cluster is None:  # of two nodes, the second could never take over
            self._placement = "quorum = false" if len(nodes) == 2 else ""
        systems = systems or self._placement
        self.cluster = self.cluster or SimulatedCluster(self.time, list(nodes))
        used = {name: server for name, server in self.network.servers.items() if f'system = "{name}"' in flows}
        text = entities + "".join(f'[systems.{name}]\ntype = "{each.TYPE}"\n{systems}\n' for name, each in used.items())
        for name in nodes:
            config = crdtsync.hub.parse(text + flows, self.network.folder / "hub.toml")
            self.hubs[name] = crdtsync.hub.run(self.cluster.node(name), config, scheduler=self.time)

    def stop(self):
        while self.hubs:
            self.hubs.popitem()[1].stop()

    def kill(self, name):
        del self.hubs[name]
        self.cluster.kill(name)

    def close(self):
        if self.cluster is not None:
            self.cluster.close()

    def wait(self, seconds):
        self.time.sleep(seconds)

    def until(self, condition, seconds=30):
        assert self.time.run_until(condition, seconds, every=0.05), f"not within {seconds} s: {self.status()}"

    @property
    def store(self):
        return next(iter(self.hubs.values())).pipeline.state

    def record(self, key):
        return self.store.bucket.get(f"items:{key}")

    def status(self):
        found = status(self.store)
        return found["problems"] + found["warnings"]

    def conflicts(self):
        return list(views.conflict_log(self.store, status="open"))

    def question(self):
        self.until(self.conflicts)
        (conflict,) = self.conflicts()
        return conflict

    def answer(self, side):
        actions.resolve(self.store, self.question()["id"], side=side, by="test", reason="Checked.")

    def answer_row(self, name, side):
        """Answer about one held row, such as "items:1"."""
        entity, _, key = name.partition(":")
        (row,) = views.conflict_log(self.store, status="open", entity=entity, key=key)
        actions.resolve(self.store, row["id"], side=side, by="test", reason="Checked.")

    def letters(self):
        return list(views.dead_letters(self.store))

    def replay(self):
        letters.replay(self.store, [letter["id"] for letter in self.letters()])


def execute(database, statement):
    with database.transaction() as transaction:
        transaction.execute(statement)


def rows(database, table="items"):
    return sorted((tuple(row.values()) for row in database.rows(table)), key=repr)
