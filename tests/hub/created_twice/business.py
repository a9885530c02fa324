"""An office and a branch with the file of `hub init`, on SQLite in virtual time or on database servers."""

from contextlib import closing, contextmanager

import pytest

from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.status import status
from crdtsync.hub.store.first_copies import COPIED
from tests.hub.cases.dimensions import BRANCH, OFFICE
from tests.hub.cases.hubs import VirtualHubs
from tests.hub.cases.sites import Site
from tests.hub.cases.threaded_hubs import ThreadedHubs
from tests.hub.clock import clock

ROUNDS_MAX = 40  # of a second each, in which a condition has to come true on servers
LAYOUTS = ("one-hub", "sites")
ON_SERVERS = ("ranges-plain,sites,postgres", "interleaved-plain,sites,mariadb")
also_on_servers = pytest.mark.parametrize(
    "business", [*LAYOUTS, *(pytest.param(each, marks=pytest.mark.long) for each in ON_SERVERS)], indirect=True
)


class Business:
    HUBS = VirtualHubs

    def __init__(self, setting, folder, stack):
        self._setting, self._folder, self._stack, self.engine = setting, folder, stack, setting.engine
        self.sites = {name: self._site(name) for name in setting.sites}

    def _site(self, name):
        return self._stack.enter_context(closing(Site(name, self._setting, self._folder / f"{name}.db")))

    def start(self, *statements, change_file=lambda text: text):
        """The statements fill the office's database.  If it has `items.quantity`, that is a counter."""
        self.run(OFFICE, *statements)
        has_counter = "quantity" in self.sites[OFFICE].column_names("items")
        setting = self._setting._replace(table=f"{self._setting.key}-counter") if has_counter else self._setting
        self.hubs = self.HUBS(setting, self._folder, list(self.sites.values()), lambda system: None)
        self.hubs.change_file(change_file)
        self._stack.enter_context(self.hubs).start()
        self.until(self._is_copied)

    def _is_copied(self):
        copies = [has_ended for _, has_ended in self.hubs.store.rows.items(COPIED)]
        if not (copies and all(copies)):
            return False
        found = status(self.hubs.store)
        return found["ready"] and not (found["problems"] or found["first_copy"])

    def until(self, condition):
        assert clock.virtual.run_until(condition, 40, every=0.5), (self.conflicts(), self.letters())

    def run(self, site, *statements):
        for statement in ("BEGIN", *statements, "COMMIT"):
            self.sites[site].run(statement)

    @contextmanager
    def outage(self, heard_first=OFFICE):
        """The hub learns of what happens in it only afterwards, and of one site's changes before the other's."""
        with self.hubs.not_hearing(BRANCH if heard_first == OFFICE else OFFICE):
            with self.hubs.not_hearing(heard_first):
                yield
                self.hubs.work(1)
            self.hubs.work(2)
        self.hubs.work(3)

    def rows(self, query):
        """Return the sorted rows of the office, and those of the branch."""
        return [sorted(tuple(row.values()) for row in site.run(query)) for site in self.sites.values()]

    def conflicts(self):
        return {f"{each['entity']}:{each['key']}": each for each in views.conflict_log(self.hubs.store, status="open")}

    def answer(self, record, side):
        actions.resolve(self.hubs.store, self.conflicts()[record]["id"], side=side, by="test", reason="Seen.", wait=0)

    def answer_questions(self, side):
        """Give this answer to all open conflicts."""
        for each in views.conflict_log(self.hubs.store, status="open"):
            actions.resolve(self.hubs.store, each["id"], side=side, by="test", reason="Seen.", wait=0)

    def letters(self):
        return list(views.dead_letters(self.hubs.store))


class ServerBusiness(Business):
    HUBS = ThreadedHubs

    def __init__(self, servers, *arguments):
        self._servers = servers
        super().__init__(*arguments)

    def _site(self, name):
        site = self._servers.site(name, self._setting)
        self._stack.callback(site.drop)
        return site

    def until(self, condition):
        for _ in range(ROUNDS_MAX):
            if condition():
                return
            self.hubs.work(1)
        letters = [(each.get("flow"), each["key"], each["reason"]) for each in self.letters()]
        pytest.fail(f"The open conflicts are {self.conflicts()}, and the dead letters are {letters}.")
