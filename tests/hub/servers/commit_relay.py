"""A relay in front of a database that breaks the hub's connection at the COMMIT of a delivery."""

import socket
import threading
from contextlib import suppress

from tests.hub.servers.relay import Relay, cut


class CommitRelay(Relay):
    """After `hold`, the next numbered COMMIT stays on the line until `release`, and the hub gets no answer to it."""

    def __init__(self, target):
        super().__init__(target)
        self.commits = 0  # the numbered ones that the hub has sent
        self.is_holding = self.has_delivered = self._is_armed = False
        self._released, self._answer = threading.Event(), b""

    @property
    def is_refused(self):
        """Whether PostgreSQL or MySQL has refused the number of the COMMIT that was held."""
        return b"refused the number" in self._answer or b"more than 1 row" in self._answer

    def hold(self, *, only_the_answer=False):
        self._is_armed, self._only_the_answer = True, only_the_answer

    def release(self):
        self._released.set()

    def serve(self, client, server):
        is_cut, answered = threading.Event(), threading.Event()

        def pass_answers():
            with suppress(OSError):
                while data := server.recv(1 << 16):
                    if is_cut.is_set():
                        self._answer += data
                    else:
                        client.sendall(data)
            answered.set()
            cut(client)

        for each in client, server:
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        threading.Thread(target=pass_answers, daemon=True).start()
        with client, server, suppress(OSError):
            if commit := self._pass_requests(client, server):
                is_cut.set()
                self._hold_back(client)
                server.sendall(commit)
                server.shutdown(socket.SHUT_WR)
                answered.wait()
                self.has_delivered = True
            cut(server)
            answered.wait()

    def _pass_requests(self, client, server):
        """Return the COMMIT that is to be held, or None at the end of the connection."""
        with suppress(OSError):
            while data := client.recv(1 << 16):
                if b"COMMIT" in data and b"deliveries/" in data:
                    self.commits += 1
                    if self._is_armed:
                        self._is_armed = False
                        return data
                server.sendall(data)
        return None

    def _hold_back(self, client):
        self.is_holding = True
        if not self._only_the_answer:
            cut(client)
            self._released.wait()

    def kill(self):
        self.release()
        super().kill()
