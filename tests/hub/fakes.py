"""A system in memory, for tests of the pipeline.  Its type is "tests.hub.fakes:Log" or "tests.hub.fakes:Shop"."""

import dataclasses
import threading

from crdtsync.hub.connector import Connector, Event, Page, Receipt, Result, Unavailable
from crdtsync.hub.kit import jsontext
from tests.hub.clock import clock

SYSTEMS = {}


class Memory:
    """Records by resource and id, with a log of every change."""

    def __init__(self):
        self.lock = threading.RLock()
        self.records, self.log, self.writes, self.calls = {}, [], [], []
        self.down = False
        self.answer = lambda write: None  # a Result in place of applying the write

    def put(self, id, resource="", own=False, **fields):
        with self.lock:
            self.records[resource, id] = {**self.records.get((resource, id), {}), "id": id, **fields}
            return self.emit(Event(resource, dict(self.records[resource, id]), own=own, ref=id))

    def delete(self, id, resource="", own=False):
        with self.lock:
            self.records.pop((resource, id), None)
            return self.emit(Event(resource, {"id": id}, deleted=True, own=own))

    def emit(self, event):
        with self.lock:
            event.version = len(self.log) + 1 if event.version is None else event.version
            event.time = event.time or clock.time()
            self.log.append(event)
            return event

    def get(self, id, field=None, resource=""):
        record = self.records.get((resource, id))
        return record if field is None or record is None else record.get(field)


class Systems(dict):
    def __missing__(self, name):
        return self.setdefault(name, Memory())


class Log(Connector):
    """Like a database: an exact log that marks the hub's writes."""

    marks_own_writes = True
    serves_partitions = True

    @property
    def memory(self):
        memory = SYSTEMS["now"][self.system.name]
        if memory.down:
            raise Unavailable(f"{self.system.name} is down")
        return memory

    def stream(self, position):
        position = len(self.memory.log) if position is None else position
        while True:
            events = self.memory.log[position:]
            position += len(events)
            yield Page(events, position)
            self.clock.sleep(0 if events else 0.005)

    def scan(self, flow, position):
        memory = self.memory
        ids = sorted(id for resource, id in list(memory.records) if resource == flow.resource)
        for start in range(position or 0, len(ids), 10):
            self.memory.calls.append(("scan", start))
            with memory.lock:
                found = [record for id in ids[start : start + 10] if (record := memory.get(id, None, flow.resource))]
                events = [Event(flow.resource, dict(record), version=len(memory.log)) for record in found]
            yield Page(events, start + 10, total=len(ids))

    def write(self, flow, writes):
        SYSTEMS["now"][self.system.name].calls.append(("write", len(writes)))
        memory, results = self.memory, []
        for write in writes:
            result = memory.answer(write)
            if result is None:
                memory.writes.append(write)
                if write.deleted:
                    result = Result(event=memory.delete(write.key, flow.resource, own=True))
                else:
                    result = Result(event=memory.put(write.key, flow.resource, own=True, **write.changed))
            results.append(result)
        return results


class Shop(Log):
    """Like a web shop: it does not mark the hub's writes, and sends webhooks of the form {"id", "data", ...}."""

    marks_own_writes = False

    def stream(self, position):
        for page in super().stream(position):
            yield Page([dataclasses.replace(event, own=False) for event in page.events], page.position)

    def receive(self, request):
        return Receipt([Event(**{"resource": "", **jsontext.loads(request.body)})])
