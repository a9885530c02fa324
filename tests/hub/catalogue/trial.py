"""Runs the events of one seed, and checks what the hub makes of them."""

import itertools
from random import Random

from crdtsync.devtools.hub_sim import held
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.operations import letters, views
from tests.hub.catalogue import oracle
from tests.hub.catalogue.claims import MOVEMENTS, Claim, Claims
from tests.hub.catalogue.oracle import PARENTS, PRODUCTS, Key, Oracle, family_of, kind_of
from tests.hub.catalogue.site import wait
from tests.hub.clock import clock

PAUSES = (0.002, 0.002, 0.05, 0.3, 0.3, 1, 1, 3, 8)  # seconds between two events
POLL_SECONDS = 16  # the file of `hub init` polls every 15 seconds
PATIENCE = 180  # virtual seconds.  A level that staff have typed waits for the orders that could explain it


class Trial:
    def __init__(self, shop, tables, site):
        self.random, self.shop, self.tables, self.site = Random(0), shop, tables, site
        self.oracle, self.claims = Oracle(), Claims()
        self.counted_at = self.sold_at = 0  # when a level was last set, and when a buyer last bought
        self.former_skus = []  # of simple products that were deleted
        self.former_categories = set()  # the names that staff have replaced
        self._uncounted = {}  # by key: the quantities of the receipts since its last count
        self._unbooked = set()  # the ids of the receipts since the last agreement
        self._numbers, self._began = itertools.count(1), clock.virtual.now

    # -- choosing

    def number(self):
        """Return one that nothing has had yet."""
        return next(self._numbers)

    def one(self, choices):
        """Return None if there is none."""
        return self.random.choice(choices) if choices else None

    def rows(self, side, kinds, field=""):
        """Return the keys of these kinds in which a side may edit a field, or without one the whole family."""
        self.release_claims()
        catalogue = self.oracle.catalogue
        keys = [key for key, values in catalogue.items() if kind_of(key, values) in kinds]
        claims = (Claim(side, family_of(key, catalogue[key]), key if field else None, field) for key in keys)
        return [key for key, claim in zip(keys, claims, strict=True) if self.claims.is_free(claim)]

    def is_free(self, side, family):
        return self.claims.is_free(Claim(side, family))

    def release_claims(self):
        shown = [(self._expected(side), side.catalogue()) for side in (self.shop, self.tables)]
        self.claims.release(lambda claim: all(_part(one, claim) == _part(other, claim) for one, other in shown))

    def _expected(self, side):
        return (oracle.in_shop if side is self.shop else oracle.in_tables)(self.oracle.catalogue)

    # -- acting

    def begin(self):
        """Start the hub for the first time."""
        self.site.start()
        clock.until(lambda: self.tables.exist, 60)
        clock.sleep(2)

    def note(self, text):
        """pytest shows it if the test fails."""
        print(f"{clock.virtual.now - self._began:8.3f}  {text}")

    def act(self, side, method, *arguments, **options):
        """Call a method of a side, without telling the oracle.  Return what it has changed there."""
        self.note(f"{side}: {method} {' '.join(map(repr, arguments))} {options or ''}")
        self.oracle.check_removals(self.shop.live())
        before = side.catalogue()
        getattr(side, method)(*arguments, **options)
        if method == "receive":
            self._uncounted.setdefault(arguments[0], []).append(arguments[1])
            self._unbooked.add(self.tables.run("SELECT max(id) FROM receipts")[0][0])
        elif method == "count" and side is self.tables:
            self._uncounted.pop(arguments[0], None)
        self.oracle.note_shop(self.shop.live())
        return oracle.changes(before, side.catalogue())

    def edit(self, side, method, *arguments, **options):
        """Like `act`, for a change that the other side has to get.  It claims the fields that it changes."""
        changed = self.act(side, method, *arguments, **options)
        self.oracle.take(changed)
        catalogue = self.oracle.catalogue
        self.claims.add(
            Claim(side, family_of(key, catalogue[key]), key, name) for key in changed for name in changed[key]
        )

    def restructure(self, side, method, *arguments, **options):
        """Like `edit`, but it claims the families of all rows that it changes."""
        self.take_structure(side, self.act(side, method, *arguments, **options))

    def take_structure(self, side, changed):
        self.counted_at = clock.time()
        catalogue = self.oracle.catalogue
        families = [family_of(key, catalogue[key]) for key in changed if key in catalogue]
        self.oracle.take(changed)
        families += [family_of(key, catalogue[key]) for key in changed if key in catalogue]
        self.claims.add(Claim(side, family) for family in families)

    def move_units(self, side, key, units, field=MOVEMENTS):
        """Tell the oracle of a sale or the like."""
        values = self.oracle.catalogue[key]
        values["stock"] += units
        self.claims.add([Claim(side, family_of(key, values), key, field)])

    def pause(self):
        wait(self.random.choice(PAUSES))

    # -- checking

    def agree(self):
        """Edits that cancel each other leave the sides equal, so it first gives the hub time for a poll."""
        self.note("agreement")
        if not self.site.is_running:
            self.site.start()
        wait(POLL_SECONDS)
        if self.shop.needs_verification:
            self.site.verify()
            self.site.confirm_deletions()
            self.shop.needs_verification = False
        wait(PATIENCE, until=lambda: not self.differences() and not self.site.letters())
        self.oracle.check_removals(self.shop.live())
        faults = [*self.differences(), *self.site.complaints()]
        assert not faults, "\n".join(["The sides do not agree.", *faults])
        self.claims.clear()
        self._unbooked.clear()
        self.oracle.note_agreement()

    def recover(self):
        """Like `agree`, with an operator who answers each question by looking at the oracle."""
        if not self.site.is_running:
            self.site.start()
        wait(POLL_SECONDS)
        wait(2 * PATIENCE, until=lambda: self._operate() or not (self.differences() or self.site.complaints()))
        self.agree()

    def _operate(self):
        for question in self.site.questions():
            if question["kind"] == "held":
                self._answer_about_held_rows(question)
                continue
            choice = {"side": self._side_for(question)} if question["flow"] else self._true_answer(question)
            self.note(
                f"operator: {choice} for {question['kind']} {question['flow'] or question['key']} {question['field']}"
            )
            self.site.answer(question, **choice)
        for letter in views.dead_letters(self.site.state):
            if "enter it again" in letter["reason"]:
                self.act(self.tables, "receive", Key(PRODUCTS, letter["payload"]["sku"]), letter["payload"]["quantity"])
                letters.drop(self.site.state, [letter["id"]])
            elif "lacks this document" in letter["reason"]:
                self._answer_about_receipt(letter)
            elif "that level includes this receipt" in letter["reason"]:
                self._answer_about_receipt(letter, is_booked=letter["payload"]["id"] not in self._unbooked)

    def _answer_about_held_rows(self, question):
        sides = {row.id: self._side_for_row(row) for row in held.held_rows(self.site.state, question)}
        for id, side in held.answers(question, sides):
            self.note(f"operator: {side} for {id}")
            self.site.answer({"id": id}, side=side)

    def _side_for_row(self, row):
        """Merge, unless another side's preview has more of a product's true values."""
        truth = self.oracle.catalogue.get(Key(PRODUCTS, row.key), {}) if row.entity == "product" else {}

        def wrong(side):
            return sum(not same(value, truth[name]) for name, value in row.previews[side].items() if name in truth)

        sides = [side for side in ("merge", *row.previews) if row.previews[side] is not None]
        return min(sides, key=wrong) if truth and "merge" in sides else "merge"

    def _side_for(self, question):
        """Both systems' changes count, but no row that a restore has reverted, and no deletion that nobody made."""
        return "merge" if any(side["system"] == "merge" for side in question["sides"]) else "hub"

    def _answer_about_receipt(self, letter, *, is_booked=False):
        sku, quantity = letter["payload"]["sku"], letter["payload"]["quantity"]
        is_counted = is_booked or quantity not in self._uncounted.get(Key(PRODUCTS, sku), ())
        self.note(f"operator: the last count of {sku} {'includes' if is_counted else 'lacks'} {quantity} units")
        if is_counted:
            letters.drop(self.site.state, [letter["id"]])
        else:
            letters.replay(self.site.state, [letter["id"]], wait=0)

    def _true_answer(self, question):
        catalogue, name = self.oracle.catalogue, question["field"]
        values = catalogue[Key(PRODUCTS if question["entity"] == "product" else PARENTS, question["key"])]
        truth = values[name] if name in values else catalogue[Key(PARENTS, values["parent"])][name]
        right = [side for side in question["sides"] if [each["value"] for each in side.get("results", ())] == [truth]]
        return {"side": right[0]["system"]} if right and self.random.random() < 0.7 else {"value": truth}

    def differences(self):
        sides = {"In the shop": self.shop, "In the tables": self.tables}
        found = {place: oracle.differences(self._expected(side), side.catalogue()) for place, side in sides.items()}
        return [f"{place}, {line}" for place, lines in found.items() for line in lines]

    def check_rest(self):
        self.note("verification")
        writes = self.shop.stand_in.writes
        assert not (reports := self.site.verify()), f"Verification has found differences: {reports}"
        wait(POLL_SECONDS)
        faults = [*self.differences(), *self.site.complaints()]
        assert not faults, "\n".join(["The agreement has not lasted.", *faults])
        assert self.shop.stand_in.writes == writes, "The hub goes on writing to the shop."


def _part(catalogue, claim):
    if claim.key is None:
        return {key: values for key, values in catalogue.items() if family_of(key, values) == claim.family}
    return catalogue.get(claim.key, {}).get("stock" if claim.field == MOVEMENTS else claim.field)
