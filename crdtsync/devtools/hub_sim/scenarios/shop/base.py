"""What the scenarios with shops share: the ERP, the shops, the faults of both, and the order of the ERP's writes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any

from crdtsync.devtools.hub_sim.held import HeldRow
from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.scenario import Scenario
from crdtsync.devtools.hub_sim.scenarios.shop.receiver import Receiver
from crdtsync.devtools.hub_sim.systems import Database
from crdtsync.devtools.hub_sim.systems.shop import Shop, WebhookFaults
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub.operations import status, views
from crdtsync.hub.store.state import GAPS, State
from crdtsync.hub.tasks.steps import Steps, Task

ERP = "erp"
FIRST_WRITE = 2.0  # seconds after the start, by which the first copies are done
WRITES = 115  # a few find nothing to do
PAUSES = (0.002, 0.02, 0.02, 0.1, 0.1, 0.3, 0.7)  # between two writes, up to one of these
LOCK_SECONDS = 0.002  # between two tries of a write that waits for the hub's transaction
REST_SECONDS = 0.5  # between two looks at the hub around a restore of the ERP
FAULTS = ("outage", "lost response", "failed commit", "lost answer to a request", "silence")
INCIDENTS = ("lost log", "restore")
FAULT_SECONDS = (0.3, 1.5, 4.0)
QUICK_RETRIES = "[[flows]]\nbackoff_max = 1\nbreaker_pause = 1\n"


def hub_file(text: str, nodes: Sequence[str], shops: Sequence[str]) -> str:
    """`text` has the entities and the flows.  This adds the systems, and shortens all waits."""
    placed = f"nodes = {list(nodes)}\n"
    systems = [f'[systems.{ERP}]\ntype = "{Database.TYPE}"\n{placed}']
    systems += [
        f"[systems.{name}]\n{Shop.SETTINGS}{placed}poll_interval = 1\noverlap = 2\nsweep_interval = 2\n"
        for name in shops
    ]
    return "\n".join([*systems, text.replace("[[flows]]\n", QUICK_RETRIES)])


def draw_shops(random: Random, names: Sequence[str]) -> dict[str, Any]:
    """For the key `shops` of a plan's setup."""
    return {
        name: {
            "has_webhooks": random.random() < 0.8,
            "webhook_faults": {fault: random.choice((0, 0.1, 0.4)) for fault in ("lost", "doubled", "late")},
            "poll_lag": random.choice((0, 0, 1, 2)),
            "compares_and_sets": random.random() < 0.6,
        }
        for name in names
    }


def draw_writes(random: Random, weights: Mapping[str, float]) -> Iterator[tuple[float, str]]:
    """The times and the kinds of the writes."""
    at = FIRST_WRITE
    for kind in random.choices(list(weights), list(weights.values()), k=WRITES):
        at += random.random() * random.choice(PAUSES)
        yield round(at, 4), kind


def draw_faults(random: Random, writes: Sequence[Action], shops: Sequence[str]) -> list[Action]:
    faults = []
    for kind in random.choices(FAULTS, k=random.randint(1, 4)):
        systems = shops if kind in ("lost answer to a request", "silence") else [ERP, *shops]
        arguments = {"system": random.choice(systems), "seconds": random.choice(FAULT_SECONDS)}
        faults.append(Action(random.choice(writes[:-10]).at, kind, arguments, is_fault=True))
    return faults


def draw_incidents(random: Random, writes: Sequence[Action]) -> list[Action]:
    """Half of the plans get an incident after which the ERP's log cannot tell what has happened."""
    arguments = {"system": ERP, "seconds": random.choice(FAULT_SECONDS)}
    incident = Action(random.choice(writes[:-10]).at, random.choice(INCIDENTS), arguments, is_fault=True)
    return [incident] if random.random() < 0.5 else []


class ShopScenario(Scenario):
    """A subclass has a method for each kind of write, which takes the arguments of its action."""

    patience = 40
    calm = 4  # longer than a late webhook takes
    rests_for_restore = True  # the ERP gets no writes from before its restore until the hub has brought it in line

    def __init__(self, world: World, plan: Plan, schema: str) -> None:
        super().__init__(world, plan)
        self.network, self._receiver = world.network, Receiver(world)
        self.erp = self.network[ERP] = Database(self.network, schema)
        self.shops = {name: self._open_shop(name, **setup) for name, setup in plan.setup["shops"].items()}
        self.writers: dict[str, Callable[..., object]] = {}  # by the kind of action
        self.lost_answers: list[float] = []  # from each of these times, the next answer of a shop was lost
        self.has_ended = False  # whether the applications have made their last write
        self._is_resting = False
        self._incidents = 0  # that have yet to end
        self._waiting: deque[Action] = deque()

    def _open_shop(
        self, name: str, has_webhooks: bool, webhook_faults: dict[str, float], poll_lag: int, compares_and_sets: bool
    ) -> Shop:
        shop = self.network[name] = Shop(self.network, self.world.random, self.world.later)
        shop.webhook_faults, shop.poll_lag = WebhookFaults(**webhook_faults), poll_lag
        shop.compares_and_sets, shop.receiver = compares_and_sets, partial(self._receiver.post, name)
        shop.site.webhook_url = f"https://hub.invalid/hooks/{name}" if has_webhooks else None
        return shop

    def perform(self, action: Action) -> None:
        if action.is_fault:
            self._strike(action.kind, **action.arguments)
            return
        self._waiting.append(action)
        if len(self._waiting) == 1:
            self._write_waiting()

    def _write_waiting(self) -> None:
        """The database has one writer at a time."""
        while self._waiting and not (self._is_resting or (self.erp.is_locked and self.writes_to_erp(self._waiting[0]))):
            self._write(self._waiting.popleft())
        if self._waiting:
            self.world.later(REST_SECONDS if self._is_resting else LOCK_SECONDS, self._write_waiting)

    def _write(self, action: Action) -> None:
        self.world.trace(f"{action.kind} {action.arguments}")
        self.writers[action.kind](**action.arguments)

    def _write_in_shops(self) -> None:
        """Shoppers and staff do not wait for the recovery of the ERP."""
        action = next((each for each in self._waiting if not self.writes_to_erp(each)), None)
        if self._is_resting and action is not None:
            self._waiting.remove(action)
            self._write(action)
            self.world.later(self.world.random.choice(PAUSES), self._write_in_shops)

    @staticmethod
    def writes_to_erp(action: Action) -> bool:
        return bool(action.arguments.get("system", ERP) == ERP)

    def _strike(self, kind: str, system: str, seconds: float) -> None:
        world, server = self.world, self.network[system]
        world.trace(f"FAULT {kind} of {system}")
        world.count(f"fault: {kind} of {'a database' if system == ERP else 'a shop'}")
        if system != ERP and kind in ("lost response", "lost answer to a request"):
            self.lost_answers.append(world.clock.time())
        if kind == "outage":
            server.go_down()
            world.later(seconds, server.come_up)
        elif kind in INCIDENTS:
            Task(kind, self._incident(kind, seconds), world.clock).start(world.time)
        elif kind == "lost response":
            server.lose_next_response()
        elif kind == "failed commit":
            server.fail_next_commit()
        elif kind == "lost answer to a request":
            self.shops[system].site.lose_answers(1)
        else:
            shop = self.shops[system]
            shop.receiver = None
            world.later(seconds, lambda: setattr(shop, "receiver", partial(self._receiver.post, system)))

    def _incident(self, kind: str, seconds: float) -> Steps[None]:
        """The ERP loses the log of so many seconds in which the hub cannot reach it, or goes back by that time."""
        erp, backup = self.erp, self.erp.back_up()
        self._incidents += 1
        if kind == "lost log":
            erp.go_down()
        yield seconds
        self._is_resting = kind == "restore" and self.rests_for_restore
        yield from self._await_hub()
        while erp.is_locked:
            yield LOCK_SECONDS
        self.world.trace(f"FAULT the {kind} of {ERP} takes effect")
        if kind == "restore":
            erp.restore(backup)
            self.note_restore()
            self._write_in_shops()
        else:
            erp.lose_log()
            erp.come_up()
        yield from self._await_hub()
        self._is_resting = False
        self._incidents -= 1

    def _await_hub(self) -> Steps[None]:
        """While the ERP rests, wait until a hub has run without a gap or a problem for a while."""
        calm = 0.0
        while self._is_resting and calm <= self.calm:
            yield REST_SECONDS
            state = self.world.state()
            calm = calm + REST_SECONDS if state and not (any(state.bucket.keys(GAPS)) or self.problems()) else 0

    def side_for(self, row: HeldRow, state: State) -> str:
        """The ERP's backup has no claim to be right.  After any other gap, both sides' changes are to count."""
        return "hub" if row.restored else "merge"

    def note_restore(self) -> None:
        """Tell the oracle that the ERP has just gone back to its backup."""

    def heal(self) -> None:
        self.world.wait(lambda: not (self._waiting or self._incidents), self.patience)
        self.has_ended = True
        for server in self.network.servers.values():
            server.clear_faults()

    def dead_letters(self) -> list[dict[str, Any]]:
        """As an operator sees them.  Empty while no hub answers."""
        return [] if (state := self.world.state()) is None else list(views.dead_letters(state))

    def complaints(self) -> list[str]:
        """Once the systems agree, the hub also has to say that all is well."""
        letters = [f"a dead letter of {each['flow']} remains: {each['reason']}" for each in self.dead_letters()]
        return letters or self.problems()

    def problems(self) -> list[str]:
        if (state := self.world.state()) is None:
            return ["no hub answers"]
        return [f"the status says: {problem}" for problem in status.status(state)["problems"]]

    def close(self) -> None:
        self._receiver.close()
