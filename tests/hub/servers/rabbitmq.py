"""RabbitMQ with a port mapper (epmd) of its own, so that every listener is on loopback and ends with the tests."""

import socket
import subprocess
import threading
import uuid
from contextlib import contextmanager

import pytest

from crdtsync.devtools.ports import free_port
from tests.hub.servers import Server, program

pika = pytest.importorskip("pika", minversion="1.5")

ADVICE = "apt-get install rabbitmq-server"
MESSAGE_BYTES_MAX = 1 << 20


class PortMapper(Server):
    def __init__(self):
        self.program = program("epmd", advice=ADVICE)
        super().__init__()

    def command(self):
        return [self.program, "-address", "127.0.0.1", "-port", self.port]


class RabbitServer(Server):
    unprivileged = True
    start_seconds = 120

    def __init__(self, mapper):
        self.program = program("rabbitmq-server", "/usr/lib/rabbitmq/bin", advice=ADVICE)
        super().__init__()
        self.mapper, self.distribution_port = mapper, free_port()
        self.url = f"amqp://guest:guest@127.0.0.1:{self.port}/%2F"
        (self.folder / "plugins").write_text("[].")
        self.tls_port, self.certificate = free_port(), self.folder / "cert.pem"
        request = "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=test -addext"
        openssl = [
            program("openssl", advice="apt-get install openssl"),
            *request.split(),
            "subjectAltName=IP:127.0.0.1",
        ]
        subprocess.run(openssl, cwd=self.folder, check=True, capture_output=True, **self.user)
        (self.folder / "rabbitmq.conf").write_text(
            f"listeners.tcp.1 = 127.0.0.1:{self.port}\nlisteners.ssl.1 = 127.0.0.1:{self.tls_port}\n"
            f"ssl_options.certfile = {self.certificate}\nssl_options.keyfile = {self.folder / 'key.pem'}\n"
            f"ssl_options.verify = verify_none\nmax_message_size = {MESSAGE_BYTES_MAX}\n"
        )

    def command(self):
        return [self.program]

    def ready(self):
        with socket.socket() as probe:  # the TLS listener starts last
            return probe.connect_ex(("127.0.0.1", self.tls_port)) == 0

    def environment(self):
        erlang = (
            "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} +S 1 +sbwt none +sbwtdcpu none +sbwtdio none"
        )
        return {
            "HOME": str(self.folder),
            "ERL_EPMD_PORT": str(self.mapper.port),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_FLAGS": erlang,  # also for the short-lived nodes that the server starts
            "RABBITMQ_NODENAME": "test@localhost",
            "RABBITMQ_DIST_PORT": str(self.distribution_port),
            "RABBITMQ_CONF_ENV_FILE": str(self.folder / "absent"),
            "RABBITMQ_CONFIG_FILE": str(self.folder / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "plugins"),
            "RABBITMQ_MNESIA_BASE": str(self.folder),
            "RABBITMQ_LOG_BASE": str(self.folder),
        }

    @contextmanager
    def channel(self):
        connection = pika.adapters.Connection(pika.URLParameters(self.url))
        try:
            yield connection.channel()
        finally:
            connection.close()
            connection._connection.ioloop.close()  # pika 1.5 leaves the loop's sockets open

    def queue(self, **arguments):
        """Declare a durable queue, and return its name."""
        with self.channel() as channel:
            return channel.queue_declare(
                f"queue-{uuid.uuid4().hex[:12]}", durable=True, arguments=arguments
            ).method.queue

    def publish(self, queue, *bodies, **properties):
        with self.channel() as channel:
            confirmed = threading.Semaphore(0)
            channel.confirm_delivery(lambda _: confirmed.release())
            for body in bodies:
                channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2, **properties))
                assert confirmed.acquire(timeout=30)

    def take(self, queue):
        """Remove the messages of a queue, and return their properties and bodies."""
        found = []
        with self.channel() as channel:
            while (message := channel.basic_get(queue, auto_ack=True, timeout=60))[0]:  # it may be recovering
                found.append(message[1:])
        return found


@pytest.fixture(scope="session")
def rabbitmq():
    with PortMapper() as mapper, RabbitServer(mapper) as server:
        yield server
