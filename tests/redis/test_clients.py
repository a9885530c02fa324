"""Redis's own tools, client libraries and web frameworks work unchanged."""

import csv
import os
import subprocess
from pathlib import Path

import pytest
import redis

from crdtsync.redis import serve_redis
from tests.access.conftest import Secured
from tests.cli.running import call, started
from tests.hub.servers import absent, installed, program
from tests.redis.wire import encode

PROGRAMS = Path(__file__).with_name("programs")
ADVICE = "run .ci/servers redis-clients"


def run(*command, stdin="", **variables):
    done = subprocess.run(
        list(map(str, command)), input=stdin, capture_output=True, text=True, timeout=240, env=os.environ | variables
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.fixture
def sites(crdtsync_cluster, stack):
    """The URLs of database 1 on two nodes."""
    return [f"{stack.enter_context(serve_redis(node, '127.0.0.1:0')).url}/1" for node in crdtsync_cluster(2)]


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(stack, protocol):
    secured = Secured(stack)
    address = stack.enter_context(serve_redis(secured.node, "127.0.0.1:0")).address
    url = f"redis://ada:{secured.token('ada', 'writer')}@{address}/2"
    client = stack.enter_context(
        redis.Redis.from_url(url, protocol=protocol, client_name="shop", decode_responses=True)
    )
    assert client.set("n", 5, ex=100, nx=True) and client.incr("n") == 6
    assert client.pipeline().hset("h", mapping={"a": 1}).hgetall("h").sadd("s", "x").execute() == [1, {"a": "1"}, 1]
    assert client.transaction(lambda pipe: pipe.multi() or pipe.incr("n"), "n") == [7]
    assert list(client.scan_iter(count=1)) == ["h", "n", "s"] and set(client.smembers("s")) == {"x"}
    assert client.client_getname() == "shop" and client.client_info()["db"] == 2
    assert client.info()["redis_mode"] == "standalone" and client.config_get("databases") == {"databases": "16"}
    assert client.command()["get"]["arity"] == 2 and client.time()[0] > 0
    with pytest.raises(redis.ResponseError, match="no CRDT for lists"):
        client.lpush("l", "a")
    with pytest.raises(redis.AuthenticationError):
        stack.enter_context(redis.Redis.from_url(f"redis://:guess@{address}", protocol=protocol)).ping()


@pytest.mark.slow
def test_redis_cli(server):
    cli = program("redis-cli", advice="run .ci/servers"), "-u", server.url
    assert run(*cli, stdin='SET a "two words"\nHSET h f 1\nGET a\n') == "OK\n1\ntwo words\n"
    assert run(*cli, "-3", "--json", "HGETALL", "h") == '{"f":"1"}\n'
    assert "errors: 0, replies: 500" in run(*cli, "--pipe", stdin=encode("INCR n").decode() * 500)
    assert run(*cli, "--scan") == "a\nh\nn\n"


@pytest.mark.long
def test_tls_and_a_token_as_the_commands_set_them_up(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for command in "tls ca pki", "tls node east --ca pki --host 127.0.0.1":
        assert call(*command.split()).code == 0
    tls = "--tls-ca pki/ca.crt --tls-cert pki/east.crt --tls-key pki/east.key"
    with started(tmp_path / "east", "--redis", "127.0.0.1:0", *tls.split()) as process:
        commands = "user add shop --role writer", "token create shop", "enable"
        _, token, _ = (call("access", *command.split(), "--node", "east").out.strip() for command in commands)
        address = process.addresses["redis"]
        with redis.Redis.from_url(f"rediss://:{token}@{address}", ssl_ca_certs="pki/ca.crt") as client:
            assert client.incr("n") == 1
        cli = program("redis-cli", advice="run .ci/servers"), "-u", f"rediss://{address}", "--cacert", "pki/ca.crt"
        assert run(*cli, "GET", "n").startswith("NOAUTH")
        assert run(*cli, "GET", "n", REDISCLI_AUTH=token) == "1\n"
        assert process.end() == 0 and token not in process.stderr


@pytest.mark.long
@pytest.mark.parametrize("pipeline", [1, 16])
def test_redis_benchmark(node, server, pipeline):
    tests, port = "ping,set,get,incr,sadd,hset,spop,mset", server.address.rpartition(":")[2]
    benchmark = program("redis-benchmark", advice="run .ci/servers")
    output = run(benchmark, "-h", "127.0.0.1", "-p", port, "-n", 1600, "-r", 100, "-P", pipeline, "-t", tests, "--csv")
    assert len(list(csv.DictReader(output.splitlines()))) == 9
    assert sum(item.value for item in node.items("counter:")) == 1600


@pytest.mark.long
@pytest.mark.parametrize("site", ["django_site.py", "flask_site.py", "python_libraries.py"])
def test_web_frameworks_at_two_sites(sites, site):
    python = installed("redis-frameworks") / "bin/python"
    if not python.exists():
        absent(f"Django and Flask-Session are not installed ({ADVICE})")
    assert run(python, PROGRAMS / site, *sites, PYTHONPATH=str(Path(__file__).parents[2])) == "done\n"


@pytest.mark.long
@pytest.mark.parametrize("script", ["node_client.cjs", "node_libraries.cjs"])
def test_the_libraries_of_node_js(sites, script):
    modules, node = (
        installed("node-redis") / "node_modules",
        program("node", installed("nodejs") / "bin", advice=ADVICE),
    )
    if not modules.exists():
        absent(f"node-redis is not installed ({ADVICE})")
    assert run(node, PROGRAMS / script, *sites, NODE_PATH=str(modules)) == "done\n"


@pytest.mark.long
def test_laravels_throttles(server):
    if not Path("/usr/share/php/Illuminate/Redis").exists():
        absent(f"Laravel is not installed ({ADVICE})")
    counts = run(program("php", advice=ADVICE), PROGRAMS / "laravel.php", f"{server.url}/1")
    assert counts == '{"requests":3,"jobs":3,"locks":20}'
