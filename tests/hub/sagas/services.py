"""Three HTTP services that take part in a checkout, and judge it.  They know nothing of the hub.

Like a payment provider, each recognises a repeat only by its idempotency key, and then gives its first answer again,
even after a compensation.  A call with a new key takes effect again.
"""

import json
import threading
from collections import Counter, defaultdict
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

# What `Service.behave` can return, beside a status with which the call is answered and not carried out.
LOSE = "carry it out, and close the connection"
IGNORE = "close the connection"
DELAY = "carry it out only after the caller has given up"
HANG = "carry it out once the test sets `released`"


class _Server(ThreadingHTTPServer):
    request_queue_size = 64


class Service:
    def __init__(self):
        self._lock, self._closed = threading.Lock(), threading.Event()
        self._server = _Server(("127.0.0.1", 0), _handler_for(self))
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        self.reset()
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def reset(self):
        self.behave = lambda body: None
        self.refuses = lambda body: False  # a refusal is remembered under its key
        self.delay, self.released = 0, threading.Event()
        self.requests = []  # (method, path, idempotency key, body)
        self.faults = Counter()
        self.done = defaultdict(list)  # by order, the keys of the steps that have taken effect
        self.undone = set()  # the keys of the steps that were compensated, whether they had come or not
        self.misuses = []
        self._answers = {}

    def close(self):
        self._closed.set()
        self._server.shutdown()
        self._server.server_close()

    def holds(self, order):
        """How often a step for an order is in effect."""
        return len(set(self.done.get(str(order), ())) - self.undone)

    def bodies(self, order):
        return [body for *_, body in self.requests if body["key"] == str(order)]

    def handle(self, method, path, key, body):
        """The status, or None for no answer."""
        with self._lock:
            self.requests.append((method, path, key, body))
            fault = self.behave(body)
            self.faults[fault] += 1
        if fault == IGNORE or isinstance(fault, int):
            return None if fault == IGNORE else fault
        if fault == DELAY:
            self._closed.wait(self.delay)
        if fault == HANG:
            self.released.wait(60)
        with self._lock:
            if key not in self._answers:
                self._answers[key] = body, self._carry_out(key, body)
            first, status = self._answers[key]
            if first != body:
                self.misuses.append(f"The key {key} came with {first} and with {body}.")
        return None if fault == LOSE else status

    def _carry_out(self, key, body):
        if "compensates" in body:
            self.undone.add(body["compensates"])
        elif key in self.undone or self.refuses(body):
            return 402
        else:
            self.done[body["key"]].append(key)
        return 200


def _handler_for(service):
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def handle(self):
            with suppress(OSError):  # the caller has given up, or was killed
                super().handle()

        def do_POST(self):
            size = int(self.headers["content-length"])
            content = self.rfile.read(size)
            status = None
            if len(content) == size:
                status = service.handle(self.command, self.path, self.headers["idempotency-key"], json.loads(content))
            if status is None:
                self.close_connection = True
                return
            answer = b"{}" if status == 200 else b"no: " + content
            self.send_response(status)
            self.send_header("content-length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer)

        do_DELETE = do_PUT = do_POST

        def log_message(self, *_):
            pass

    return Handler


class Services:
    def __init__(self):
        self.stock, self.payments, self.shipping = Service(), Service(), Service()

    def __iter__(self):
        return iter((self.stock, self.payments, self.shipping))

    def effects(self, order):
        """(1, 1, 1) for an order that is completed, and (0, 0, 0) for one that is compensated."""
        return tuple(each.holds(order) for each in self)

    def systems(self, settings=""):
        names = ("stock", "payments", "shipping")
        return "".join(
            f'\n[systems.{name}]\ntype = "http"\nurl = "{each.url}"\ntoken = "the token of {name}"\n{settings}\n'
            for name, each in zip(names, self, strict=True)
        )
