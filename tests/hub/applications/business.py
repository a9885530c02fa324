"""A business that runs an application at two sites, with a hub between their databases."""

from functools import cached_property

from tests.hub.applications.sites import Program
from tests.hub.applications.two_sites import TwoSites
from tests.hub.exact_schemas.dumps import schema_differences
from tests.hub.whole_databases import comparison

# Oscar counts the uses of an offer, which both sites grant at once.
OSCARS_COUNTERS = ",".join(
    f"offer_conditionaloffer.{name}" for name in ("num_orders", "num_applications", "total_discount")
)


def open_for_business(program):
    program.set_up()
    program.add_product("classic", "9.90")
    program.add_customer("regular")
    program.sell("first", "regular", {"classic": 1})


class Site:
    """One of the two.  What is done here is done on the database without a hub too."""

    def __init__(self, name, database, business):
        self.name, self.database, self.business = name, database, business

    @cached_property
    def program(self):
        return self.start()

    def start(self, **variables):
        return self.business.enter_context(Program(self.business.application, self.database, **variables))

    def do(self, *call):
        self.business.alone.program.call(*call)
        return self.program.call(*call)

    def trade(self, day):
        """A new customer orders a new product.  Another product stays unsold."""
        name = f"{self.name}{day}"
        self.do("add_product", name, "3.50")
        self.do("add_product", f"{name}-spare", "1.00")
        self.do("add_customer", name)
        self.do("sell", name, name, {name: 12})

    def follow_up(self, other, day):
        """Edit, delete and refer to what the other site made on that day."""
        name = f"{other.name}{day}"
        self.do("change_price", name, "4.25")
        self.do("change_customer", name, f"Seen at {self.name}")
        self.do("fulfil", name)
        self.do("remove_product", f"{name}-spare")
        self.do("sell", f"{name}-b", name, {name: 2})


class Business(TwoSites):
    def __init__(self, application, main, branch, alone, folder, without):
        super().__init__(Site("main", main, self), Site("branch", branch, self), folder, without)
        self.application, self.alone = application, Site("alone", alone, self)

    def init(self):
        super().init(*(["--counters", OSCARS_COUNTERS] if self.application == "oscar" else []))

    def connect(self):
        super().connect()
        assert comparison.differences(self.alone.database, self.main.database) == {}, "The source has changed."

    def check(self):
        """Both sites have the same rows, and as many and with the same meaning as if there were one database."""
        main, branch, alone = self.main, self.branch, self.alone
        status = self.await_health()
        assert (status["dead_letters"], status["open_conflicts"]) == (0, 0)
        assert "dead letter" not in self.log + self.hub.stderr

        assert comparison.differences(main.database, branch.database, without=self.without) == {}
        assert schema_differences(main.database, branch.database) == ([], [])
        references, sizes = comparison.references_of(alone.database), comparison.sizes_of(alone.database)
        answers = alone.program.answers()
        assert all(len(answers[kind]) > 2 for kind in ("products", "customers", "orders"))
        for site in (main, branch):
            assert comparison.sizes_of(site.database) == sizes, site.name
            assert comparison.references_of(site.database) == references, site.name
            assert comparison.dangling(site.database, references) == {}, site.name
            assert site.program.answers() == answers, site.name
        numbers = main.program.numbers()
        assert numbers == branch.program.numbers()
        assert len(set(numbers.values())) == len(numbers), numbers
