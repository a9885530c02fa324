"""Spark and Flink read what a hub wrote.  Each has a virtual environment of its own."""

import os
import signal
import subprocess
from contextlib import contextmanager, suppress
from decimal import Decimal
from pathlib import Path

import pytest

from tests.hub.connectors.test_files import current
from tests.hub.servers import absent, installed, program
from tests.hub.servers.kafka import kafka  # noqa: F401
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

EXAMPLES = Path(__file__).parents[3] / "examples"
HUB = """
[entities.product.fields]
price = {{ type = "decimal" }}

[systems.target]
{system}

[[flows]]
system = "target"
entity = "product"
direction = "out"
resource = "products"
key = "sku"
every = "50ms"
"""
EXPECTED = (99, sum(n + Decimal("0.25") for n in range(2, 100)) + Decimal("1000.10"))


def fill(node):
    node.update_many({f"product:P{n}": {"price": n + Decimal("0.25")} for n in range(100)})


def change(node):
    node.delete("product:P0")
    node.map("product:P1").update({"price": Decimal("1000.10"), "new": True})


@contextmanager
def started(engine, script, folder, *arguments):
    """The process of an example."""
    programs = installed(engine) / "bin"
    if not (programs / "python").exists():
        absent(f"{engine} is not installed (run .ci/servers)")
    program("java", advice="install openjdk-17-jre-headless")
    environment = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}", "SPARK_LOCAL_IP": "127.0.0.1"}
    environment["JAVA_TOOL_OPTIONS"] = f"-Djava.io.tmpdir={folder}"  # a killed JVM leaves its files behind
    command = [programs / "python", EXAMPLES / script, *arguments]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, cwd=folder, env=environment, start_new_session=True
    ) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def example(*arguments):
    """The (records, total) pairs that an example prints."""
    with started(*arguments) as process:
        lines = (line.split() for line in process.stdout if " records, total " in line)
        yield ((int(words[0]), Decimal(words[-1])) for words in lines)


def test_spark_sums_the_parquet_output(hub, tmp_path):
    node, folder = hub(HUB.format(system='type = "files"\npath = "."')).node, tmp_path / "products"
    fill(node)
    until(lambda: len(current(folder)) == 100, 60)
    change(node)
    until(lambda: len(rows := current(folder, "new")) == 99 and rows["P1"] == (True,), 60)
    with example("spark", "spark_parquet.py", tmp_path, folder, "price") as results:
        assert next(results) == EXPECTED


def test_flink_follows_the_kafka_topic(hub, tmp_path, kafka):  # noqa: F811
    topic = kafka.topic("products")
    node = hub(HUB.format(system=f'type = "kafka"\nbootstrap_servers = "{kafka.address}"')).node
    fill(node)
    jars = installed("flink").glob("jars/*.jar")
    with example("flink", "flink_kafka.py", tmp_path, kafka.address, topic, *jars) as results:
        assert (100, Decimal(4975)) in results
        change(node)
        assert EXPECTED in results
