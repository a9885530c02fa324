"""The data commands against a node in another process: their output, streams and exit codes."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import crdtsync
from tests.cli.conftest import Run
from tests.cli.running import PATIENCE, Done, Process, call, command, environment
from tests.lengths import first_few


def rows(done: Done) -> list[dict[str, object]]:
    assert done.code == 0, done.err
    return [json.loads(line) for line in done.out.splitlines()]


def assert_silent(done: Done) -> None:
    assert done == Done(0, "", "")


# ---- writing and reading each type


@pytest.mark.long
def test_counters_are_incremented_and_decremented(run: Run) -> None:
    assert_silent(run("incr", "stock"))
    assert_silent(run("incr", "stock", "12"))
    assert_silent(run("decr", "stock", "5"))
    assert_silent(run("incr", "stock", "3", "--type", "gcounter"))
    assert run("get", "stock").out == "TYPE       VALUE\ngcounter   3\npncounter  8\n"
    assert run("get", "stock", "--type", "pncounter").out == "8\n"


def test_get_reads_one_type_when_another_under_the_key_is_too_large(run: Run, tmp_path: Path) -> None:
    text = "x" * 120_000  # too large to be included in a listing
    with crdtsync.open(None) as node, crdtsync.serve(node, message_bytes_max=200_000, page_bytes=50_000) as server:
        node.orset("k").update(["y" * 50_000 + str(number) for number in range(5)])
        node.lwwregister("k").set(text)
        here = ("--node", server.address, "--bucket", "default")
        assert run("get", "k", "--type", "lwwregister", *here).out == f"{text}\n"
        assert run("get", "k", "--type", "pncounter", *here).code == 1
        assert run("get", "k", *here).code == 5
        assert run("export", "--to", str(tmp_path / "e"), *here).code == 0


def test_value_with_a_leading_dash_needs_a_double_dash(run: Run) -> None:
    done = run("set", "temperature", "-5")
    assert done.code == 2 and "set KEY -- -5" in done.err
    assert_silent(run("set", "temperature", "--", "-5"))
    assert run("get", "temperature", "--type", "lwwregister").out == "-5\n"


def test_set_elements_are_added_and_discarded(run: Run) -> None:
    assert_silent(run("add", "tags", "sale", "new", "12"))
    assert_silent(run("discard", "tags", "new", "absent"))
    assert_silent(run("add", "tags", "12", '{"$bytes": "AAE="}', "--json"))
    assert_silent(run("add", "seen", "a", "--type", "gset"))
    assert run("get", "tags", "--type", "orset").out == '12\n12\nsale\n{"$bytes": "AAE="}\n'
    (row,) = rows(run("get", "tags", "-o", "ndjson"))
    assert row == {"key": "tags", "path": [], "type": "orset", "value": [12, "12", "sale", {"$bytes": "AAE="}]}
    assert json.loads(run("get", "seen", "-o", "json").out)[0]["value"] == ["a"]


def test_registers_are_set(run: Run) -> None:
    assert_silent(run("set", "name", "Widget"))
    assert_silent(run("set", "name", "[1]", "--mv"))
    assert_silent(run("set", "price", '{"amount": {"$decimal": "25.00"}, "n": null}', "--json"))
    assert run("get", "name").out == 'TYPE         VALUE\nlwwregister  Widget\nmvregister   ["[1]"]\n'
    assert rows(run("get", "price", "-o", "ndjson"))[0]["value"] == {"amount": {"$decimal": "25.00"}, "n": None}


def test_flags_are_enabled_and_disabled(run: Run) -> None:
    assert_silent(run("enable", "shiny"))
    assert run("get", "shiny", "--type", "flag").out == "true\n"
    assert_silent(run("disable", "shiny"))
    assert run("get", "shiny") == Done(1, "", "shiny does not exist.\n")


def test_field_option_addresses_nested_map_fields(run: Run) -> None:
    assert_silent(run("set", "product", "Widget", "--field", "name"))
    assert_silent(run("incr", "product", "-f", "views", "--type", "gcounter"))
    assert_silent(run("add", "product", "a", "-f", "more", "-f", "tags"))
    assert_silent(run("enable", "product", "-f", "more", "-f", "shiny"))
    assert rows(run("get", "product", "-o", "ndjson"))[0]["value"] == {
        "name": "Widget", "views": 1, "more": {"tags": {"$set": ["a"]}, "shiny": True},
    }  # fmt: skip
    assert run("get", "product", "-f", "more", "-f", "tags", "--type", "orset").out == "a\n"
    assert_silent(run("delete", "product", "-f", "more", "-f", "tags"))
    assert run("get", "product", "-f", "more").out == 'TYPE  VALUE\nmap   {"shiny": true}\n'


def test_delete_removes_one_type_or_all(run: Run) -> None:
    run("incr", "k"), run("enable", "k"), run("set", "k", "v")
    assert_silent(run("delete", "k", "--type", "flag"))
    assert [row["type"] for row in rows(run("get", "k", "-o", "ndjson"))] == ["lwwregister", "pncounter"]
    assert_silent(run("delete", "k"))
    assert_silent(run("delete", "k"))
    assert run("get", "k").code == 1


def test_keys_and_scan_are_ordered_and_paginated(run: Run) -> None:
    for name in ("b", "a", "ab", "aa"):
        run("incr", name)
    run("enable", "a")
    assert run("keys").out == "a\naa\nab\nb\n"
    assert run("keys", "a", "--limit", "2").out == "a\naa\n"
    assert rows(run("keys", "b", "-o", "ndjson")) == [{"key": "b"}]
    assert json.loads(run("keys", "nothing", "-o", "json").out) == []
    first = run("scan", "a", "--limit", "2", "-o", "ndjson")
    assert [(row["key"], row["type"]) for row in rows(first)] == [("a", "flag"), ("a", "pncounter")]
    cursor = first.err.split("--cursor ")[1].strip()
    rest = run("scan", "a", "--cursor", cursor, "-o", "ndjson")
    assert [row["key"] for row in rows(rest)] == ["aa", "ab"] and rest.err == ""
    assert [row["key"] for row in rows(run("scan", "--type", "flag", "-o", "ndjson"))] == ["a"]
    assert run("scan", "b").out == "KEY  TYPE       VALUE\nb    pncounter  1\n"


def test_write_token_is_accepted_by_reads(run: Run) -> None:
    token = run("incr", "k", "--token").out.strip()
    assert rows(run("get", "k", "-o", "ndjson", "--after", token))[0]["value"] == 1
    assert run("keys", "--after", token).out == "k\n"
    assert json.loads(run("set", "k", "v", "--sync", "-o", "json").out)["token"]
    assert_silent(run("wait-for", run("token").out.strip()))
    failed = run("get", "k", "--after", "nonsense")
    assert (failed.code, failed.out) == (5, "") and "not a token" in failed.err


def test_digest_is_printed_and_compared_across_nodes(run: Run, served: Process, directory: Path) -> None:
    run("incr", "k")
    (one,) = rows(run("digest", "-o", "ndjson"))
    assert (one["node"], len(str(one["digest"]))) == ("served", 32)
    same = call("digest", "--node", str(directory), "--node", served.addresses["clients"], "-o", "ndjson")
    assert [row["digest"] for row in rows(same)] == [one["digest"], one["digest"]]
    with crdtsync.open(None) as other, crdtsync.serve(other) as server:
        different = call("digest", "--node", str(directory), "--node", server.address)
        assert different.code == 1 and len(different.out.splitlines()) == 3


# ---- terminal escape sequences in data


def test_control_characters_in_keys_and_values_are_escaped(run: Run) -> None:
    bad = "\x1b[2Jkey\n\u202e"
    assert_silent(run("set", bad, "\x1b]0;title\x07\x9b"))
    for form in ("table", "json", "ndjson"):
        for done in (run("keys", "-o", form), run("scan", "-o", form), run("get", bad, "-o", form)):
            assert done.code == 0
            assert not set(done.out) & set("\x1b\x07\x9b\u202e")
    assert rows(run("scan", "-o", "ndjson"))[0]["key"] == bad
    assert "\\u001b" in run("get", "\x1b").err


@pytest.mark.long
def test_characters_outside_the_output_encoding_are_escaped(run: Run) -> None:
    run("set", "键", "值\u2028")
    variables = {name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}
    for form in ("table", "json", "ndjson"):
        done = command("scan", "-o", form, PYTHONIOENCODING="latin-1", **variables)
        assert done.code == 0 and done.out.isascii()
        assert form != "ndjson" or json.loads(done.out)["key"] == "键"


def test_control_characters_in_node_errors_are_escaped(run: Run) -> None:
    run("set", "m", "x", "-f", "\x1b[2J")
    done = run("incr", "m", "-f", "\x1b[2J")
    assert done.code == 2 and "\x1b" not in done.err


# ---- selecting a node


def test_node_option_accepts_an_address_socket_or_directory(run: Run, served: Process, directory: Path) -> None:
    run("incr", "k", "7")
    for node in (served.addresses["clients"], f"unix:{directory}/admin.sock", str(directory)):
        assert run("get", "k", "--type", "pncounter", "--node", node).out == "7\n"


def test_unreachable_node_fails_over_to_the_next(run: Run, served: Process, closed_address: str) -> None:
    run("incr", "k", "7")
    nodes = ("--node", closed_address, "--node", served.addresses["clients"])
    assert run("get", "k", "--type", "pncounter", *nodes).out == "7\n"
    both = f"{closed_address},{served.addresses['clients']}"
    assert run("get", "k", "--type", "pncounter", "--node", both).out == "7\n"


def test_node_directory_with_spaces_and_commas(
    run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, closed_address: str
) -> None:
    where = tmp_path / "my data, here"
    with crdtsync.open(where) as node, crdtsync.serve(node, admin=f"unix:{where}/admin.sock"):
        node.bucket(os.environ["CRDTSYNC_BUCKET"]).pncounter("k").increment(7)
        done = run("get", "k", "--node", str(where))
        assert done.code == 2 and "comma" in done.err
        monkeypatch.chdir(where)
        assert run("get", "k", "--type", "pncounter", "--node", ".").out == "7\n"
        (tmp_path / "my data").symlink_to(where)
        monkeypatch.setenv("CRDTSYNC_NODE", f"{closed_address},{tmp_path}/my data")
        assert run("get", "k", "--type", "pncounter").out == "7\n"


@pytest.mark.parametrize("node", ["{closed_address}", "unix:/nowhere/admin.sock"])
def test_unreachable_node_exits_3(run: Run, node: str, closed_address: str) -> None:
    node = node.format(closed_address=closed_address)
    done = run("get", "k", "--node", node, "--timeout", "2")
    assert (done.code, done.out) == (3, "") and node in done.err


def test_directory_without_a_running_node_exits_3(run: Run, tmp_path: Path) -> None:
    done = run("get", "k", "--node", str(tmp_path))
    assert (done.code, done.out) == (3, "") and "No node is running in" in done.err


def test_unresponsive_server_exits_3(run: Run) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        node = f"127.0.0.1:{silent.getsockname()[1]}"
        done = run("get", "k", "--node", node, "--timeout", "0.3")
        assert (done.code, done.out) == (3, "") and node in done.err


def test_non_loopback_node_without_tls_is_refused(run: Run) -> None:
    done = run("get", "k", "--node", "192.0.2.1:7410")
    assert done.code == 2 and "not encrypted" in done.err


# ---- errors


@pytest.mark.parametrize(
    ("code", "arguments"),
    [
        (2, ["get"]),
        (2, ["get", "k", "--type", "list"]),
        (2, ["get", "k", "--output", "xml"]),
        (2, ["incr", "k", "0"]),
        (2, ["incr", "k", "many"]),
        (2, ["decr", "k", "--type", "gcounter"]),
        (2, ["add", "k"]),
        (2, ["set", "k"]),
        (2, ["keys", "--limit", "0"]),
        (2, ["delete", "k", "--type", "flag", "--field", "f"]),
        (2, ["get", "k", "--timeout", "0"]),
        (5, ["get", ""]),
        (5, ["get", "k" * 300]),
        (5, ["set", "k", "{", "--json"]),
        (5, ["set", "k", '{"$nope": 1}', "--json"]),
        (5, ["set", "k", "x" * 2_000_000]),
        (5, ["set", "k", "v", "--bucket", "b" * 100]),
        (5, ["scan", "--cursor", "!"]),
        (5, ["watch", "--after", "nonsense"]),
        (5, ["wait-for", "nonsense"]),
        (2, ["incr", "k", str(2**63)]),
    ],
)
def test_invalid_commands_exit_with_the_expected_code(run: Run, code: int, arguments: list[str]) -> None:
    done = run(*arguments)
    assert (done.code, done.out) == (code, ""), done.err
    assert done.err and "Traceback" not in done.err
    assert run("keys").out == ""


def test_write_to_a_field_of_another_type_is_rejected(run: Run) -> None:
    run("set", "product", "x", "-f", "name")
    done = run("incr", "product", "-f", "name")
    assert done.code == 2 and "product / name" in done.err


# ---- watching


class WatchProcess:
    """A `crdtsync watch` subprocess whose output is read while it runs."""

    def __init__(self, *arguments: str) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-m", "crdtsync", "watch", *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE,
            text=True, env={**environment(), **{k: v for k, v in os.environ.items() if k.startswith("CRDTSYNC_")}},
        )  # fmt: skip
        self._killer = threading.Timer(PATIENCE, self.process.kill)
        self._killer.start()
        assert self.process.stderr is not None and self.process.stdout is not None
        assert self.process.stderr.readline().startswith("Watching served")

    def line(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline()

    def end(self, number: int = signal.SIGINT) -> tuple[int, str]:
        self.process.send_signal(number)
        _, err = self.process.communicate(timeout=PATIENCE)
        self._killer.cancel()
        return self.process.returncode, err


@pytest.mark.long
def test_watch_prints_changes_and_resumes(run: Run) -> None:
    begin = run("token").out.strip()
    watcher = WatchProcess("w:", "-o", "ndjson", "--after", begin)
    run("incr", "w:a", "3")
    first = json.loads(watcher.line())
    assert {"bucket", "token"} < first.keys()
    assert (first["key"], first["path"], first["type"], first["value"], first["deleted"]) == (
        "w:a", [], "pncounter", 3, False,
    )  # fmt: skip
    run("incr", "other")
    run("delete", "w:a")
    assert json.loads(watcher.line())["deleted"] is True
    code, err = watcher.end()
    assert code == 130 and "Traceback" not in err
    token = err.split("--after ")[1].strip()
    run("set", "w:b", "x", "-f", "field")
    (again,) = rows(run("watch", "w:", "--after", token, "--limit", "1", "-o", "ndjson"))
    assert (again["key"], again["path"], again["value"]) == ("w:b", ["field"], "x")
    shown = run("watch", "w:", "--after", token, "--limit", "1")
    assert shown.out == "w:b/field  lwwregister  x\n" and f"--after {again['token']}" in shown.err


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_watch_prints_a_resume_token_when_terminated(run: Run, number: int) -> None:
    begin = run("token").out.strip()
    before = signal.signal(number, signal.SIG_DFL)  # the child would inherit an ignored signal, as under nohup
    watcher = WatchProcess("t:", "--after", begin)
    signal.signal(number, before)
    run("incr", "t:a")
    assert watcher.line() == "t:a  pncounter  1\n"
    code, err = watcher.end(number)
    assert code == 128 + number and "terminated" in err and "Traceback" not in err
    token = re.search(r"Resume with --after (\S+)", err)[1]  # type: ignore[index]
    run("incr", "t:b")
    assert run("watch", "t:", "--after", token, "--limit", "1").out == "t:b  pncounter  1\n"


# ---- non-UTF-8 locales


ASCII = {"LC_ALL": "C", "LANG": "", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}


@pytest.fixture(params=first_few(["ASCII", "KOI8-R", "EUC-JP"]))
def locale(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Build a locale with the given encoding, and return the environment variables that select it."""
    if request.param == "ASCII":
        return ASCII
    place = tmp_path_factory.mktemp("locales")
    source = {"KOI8-R": "ru_RU", "EUC-JP": "ja_JP"}[request.param]
    localedef = ["localedef", "-i", source, "-f", request.param, str(place / f"x.{request.param}")]
    try:
        subprocess.run(localedef, capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"localedef cannot build {source}.{request.param} here: {error}")
    return {**ASCII, "LC_ALL": f"x.{request.param}", "LOCPATH": str(place)}


@pytest.mark.long
def test_keys_and_values_are_utf8_in_any_locale(run: Run, locale: dict[str, str]) -> None:
    variables = {**locale, **{name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}}
    assert command("set", "ключ", "значение", **variables) == (0, "", "")
    assert command("get", "ключ", "--type", "lwwregister", **variables).out == "значение\n"
    (found,) = rows(command("scan", "-o", "ndjson", **variables))
    assert (found["key"], found["value"]) == ("ключ", "значение") and rows(run("scan", "-o", "ndjson")) == [found]
    done = command("get", os.fsdecode("ключ".encode("koi8-r")), **variables)
    assert done.code == 5 and "UTF-8" in done.err


@pytest.mark.parametrize("arguments", [["get", "\udcff"], ["set", "k", "\udcff"], ["add", "s", "ok", "\udcff"]])
def test_invalid_utf8_arguments_are_rejected(run: Run, arguments: list[str]) -> None:
    variables = {**ASCII, **{name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}}
    done = command(*arguments, **variables)
    assert done.code == 5 and "UTF-8" in done.err, done.err
    assert run("scan").out == ""


# ---- subprocesses: streams and broken pipes


@pytest.mark.long
def test_data_goes_to_stdout_and_errors_to_stderr(run: Run) -> None:
    run("incr", "k")
    variables = {name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}
    done = command("get", "k", "-o", "json", **variables)
    assert json.loads(done.out)[0]["value"] == 1 and done.err == ""
    done = command("get", "absent", **variables)
    assert (done.code, done.out, done.err) == (1, "", "absent does not exist.\n")


@pytest.mark.long
def test_broken_pipe_exits_without_a_message(run: Run) -> None:
    run("add", "big", *(f"{number:0100d}" for number in range(3000)))
    variables = {name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}
    process = subprocess.Popen(
        [sys.executable, "-m", "crdtsync", "get", "big", "--type", "orset"], stdout=subprocess.PIPE,
        stderr=subprocess.PIPE, env={**environment(), **variables},
    )  # fmt: skip
    assert process.stdout is not None and process.stderr is not None
    process.stdout.readline()
    process.stdout.close()
    assert process.stderr.read() == b""
    process.stderr.close()
    assert process.wait(PATIENCE) == 1
