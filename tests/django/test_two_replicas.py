"""A Django site and a FastAPI service, each at two replicas, go through a reload, kills and a partition under load."""

import random
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

import crdtsync
from crdtsync.devtools.demo.proxy import Proxy
from crdtsync.devtools.ports import free_address
from tests.django.servers import PATIENCE, WORKERS, Gunicorn, Uvicorn
from tests.django.services import LIMIT
from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

BURST = 3 * LIMIT  # requests to a rate limit
ROUNDS = 20  # logins and hits at each replica after each fault
COMMAND_HITS = 50
PAUSE = 0.02  # seconds between a visitor's requests, which leave the processor to the starting workers


class Visitors:
    """Logs in and makes hits at one replica all the time. Each request may reach another worker."""

    def __init__(self, replica):
        self.replica, self.logins, self.hits = replica, [], 0
        self._stopping, self._pool = threading.Event(), ThreadPoolExecutor(2)
        self._runs = [self._pool.submit(self._repeat, visit) for visit in (self._log_in, self._hit)]

    def _repeat(self, visit):
        while not self._stopping.wait(PAUSE):
            visit()

    def _log_in(self):
        self.logins.append(self.replica.ask(f"/login/{self.replica.name}-{len(self.logins)}"))
        for user, cookie in (self.logins[-1], random.choice(self.logins)):
            assert self.replica.ask("/user", cookie)[0] == user

    def _hit(self):
        with self.replica.hit_lock:
            self.replica.ask(f"/hit/{uuid.uuid4()}", repeat=self.replica.repeats_hits)
        self.hits += 1

    def go_on(self):
        """Wait for more logins and hits. Raise the error of a visitor who has failed."""
        logins, hits = len(self.logins) + ROUNDS, self.hits + ROUNDS

        def has_gone_on():
            assert not any(run.result() for run in self._runs if run.done())
            return len(self.logins) >= logins and self.hits >= hits

        until(has_gone_on, PATIENCE)

    def close(self):
        self._stopping.set()
        self._pool.shutdown()
        for run in self._runs:
            run.result()


def admitted(replica, key, fault=None):
    """Return how many of a burst a rate limit admits. The fault happens before the limit is reached."""

    def request(number):
        if fault and number == LIMIT // 2:
            fault()
        return replica.ask(f"/limited/{key}")[0]

    with ThreadPoolExecutor(2 * WORKERS) as pool:
        return sum(pool.map(request, range(BURST)))


class Scenario:
    """The steps of the test. It keeps what the counters must be at the end."""

    def __init__(self, link, visitors):
        self.link, self.visitors = link, visitors
        self.replicas = self.a, self.b = [each.replica for each in visitors]
        self.counts = {"hits": 0}

    def check_limit(self, replica, key, fault=None):
        assert admitted(replica, key, fault) == LIMIT, key
        self.counts[key] = self.counts.get(key, 0) + BURST

    def check_service(self, step):
        for each in self.visitors:
            each.go_on()
            self.check_limit(each.replica, f"{step}-{each.replica.name}")

    def run_command(self, replica):
        if isinstance(replica, Gunicorn):
            replica.manage("hit", str(COMMAND_HITS))
            self.counts["hits"] += COMMAND_HITS

    def run(self):
        a, b = self.replicas
        self.check_service("start")
        self.check_limit(a, "reload", a.reload)
        self.run_command(b)
        b.kill_workers(1)
        self.check_limit(a, "node-killed", a.kill_node)
        self.check_service("kills")

        self.link.cut()
        self.check_limit(a, "both")
        self.check_limit(b, "both", b.kill_node)
        assert a.count("both") == b.count("both") == BURST, "The partition does not hold."
        self.run_command(a)
        a.kill_workers(WORKERS)
        b.reload()
        self.check_service("partition")

        self.link.heal()
        a.kill_node()
        a.kill_node()  # its successor, while that starts
        self.check_service("healed")

    def check_outcome(self):
        for each in self.visitors:
            each.close()
            self.counts["hits"] += each.hits
        for replica in self.replicas:
            until(lambda replica=replica: all(replica.count(key) >= n for key, n in self.counts.items()), PATIENCE)
            assert {key: replica.count(key) for key in self.counts} == self.counts
        for each, other in zip(self.visitors, (self.b, self.a), strict=True):
            user, cookie = each.logins[-1]
            until(lambda other=other, user=user, cookie=cookie: other.ask("/user", cookie)[0] == user, PATIENCE)
            assert [(other.ask("/user", cookie)[0], cookie) for _, cookie in each.logins] == each.logins


@pytest.mark.parametrize("server", [Gunicorn, Uvicorn])
def test_logins_limits_and_counters_hold_through_faults(server, tmp_path):
    with Proxy(connect=True) as link, ExitStack() as stack:
        first, common = free_address(), {"connect_proxy": link.address, "reconnect_max": 0.5}
        replicas = []
        for name, settings in {"a": {"listen": first}, "b": {"listen": free_address(), "join": [first]}}.items():
            replicas.append(stack.enter_context(closing(server(tmp_path / name, **settings, **common))))
            assert replicas[-1].count("hits") == 0
        scenario = Scenario(link, [stack.enter_context(closing(Visitors(replica))) for replica in replicas])
        scenario.run()
        scenario.check_outcome()

        for replica in replicas:
            if server is Gunicorn:  # whose master has had the directory open throughout
                assert "Autorestarting worker" in replica.log.read_text()
                assert "stopping" not in (replica.directory / "crdtsync.log").read_text()
            replica.stop()
        until(lambda: not any(replica.processes() for replica in replicas), PATIENCE)
        for replica in replicas:
            assert "Traceback" not in replica.log.read_text() + (replica.directory / "crdtsync.log").read_text()
            with crdtsync.open(replica.directory, name=replica.name) as node:
                assert set(node.members()) == {"a", "b"}
