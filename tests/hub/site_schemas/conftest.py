import pytest

import crdtsync
from crdtsync.hub.operations import letters, views
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.whole_databases.databases import SQLite, init


class Sites:
    """It runs the file of `hub init` with a node beside each database.  The first is the office."""

    def __init__(self, folder, hub, nodes, cluster=None):
        self._folder, self._hub, self._nodes, self._cluster = folder, hub, list(nodes), cluster
        self.running = {}

    def write_file(self, *databases, options=("--two-way",)):
        done = init(self._folder, *databases, options=options)
        assert done.code == 0, done.err
        self.text, self._node_of = (
            (self._folder / "hub.toml").read_text(),
            dict(zip(databases, self._nodes, strict=False)),
        )
        for name, node in zip(crdtsync.hub.load(self._folder / "hub.toml").systems, self._nodes, strict=False):
            self.text = self.text.replace(f"[systems.{name}]", f'[systems.{name}]\nnodes = ["{node.name}"]')

    def start(self, *databases):
        """A node's file has no usable address for the other databases."""
        for database in databases:
            text = self.text
            for other in self._node_of.keys() - {database}:
                name = other.path.name if isinstance(other, SQLite) else other.url
                assert name in text
                text = text.replace(f'{name}"', f'{name}_out_of_reach"')
            self.running[database] = self._hub(text, node=self._node_of[database])

    def cut_off(self, database):
        name = self._node_of[database].name
        self._cluster.partition([name], [node.name for node in self._nodes if node.name != name])
        clock.sleep(8)

    def leave(self, database, *, is_running):
        if not is_running:
            self.running.pop(database).stop()
        self.cut_off(database)

    def come_back(self, database):
        self._cluster.heal()
        if database not in self.running:
            self.start(database)

    def troubles(self):
        running = next(iter(self.running.values()))
        questions = list(views.conflicts_of_hub(running.pipeline.state, status="open"))
        tasks = [item for each in self.running.values() for item in each.workers().items()]
        stuck = [(name, each.get("waiting_for"), each["error"]) for name, each in tasks if each["state"] != "running"]
        warnings = [text for _, each in tasks for text in each.get("warnings", ())]
        return [*questions, *rows(running, state.DEAD_LETTERS), *stuck, *warnings]

    def take_reports(self):
        """Drop the reports, as a person does who has dealt with them, and return their values."""
        store = next(iter(self.running.values())).pipeline.state
        reports = list(views.dead_letters(store, kind="report"))
        letters.drop(store, [each["id"] for each in reports])
        return sorted((each["payload"] for each in reports), key=str)

    def have(self, databases, query, wanted):
        def read():
            return [each.rows(query) for each in databases]

        until(lambda: read() == [wanted] * len(databases), 60, every=0.5, what=lambda: (read(), self.troubles()))

    def come_to_rest(self):
        clock.sleep(3)  # in which trouble would show
        until(lambda: not self.troubles(), 27, every=1, what=self.troubles)


@pytest.fixture
def files(tmp_path):
    return [SQLite(tmp_path / f"{name}.db") for name in ("office", "leeds", "york")]


@pytest.fixture
def sites(tmp_path, virtual_cluster, hub):
    cluster = virtual_cluster(3)
    return Sites(tmp_path, hub, cluster, cluster)
