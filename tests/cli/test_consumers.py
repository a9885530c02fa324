"""Tests of `crdtsync consumers`, and of the change feed in `status` and `watch`."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

import crdtsync
from tests.cli.conftest import Run
from tests.cli.running import Process


@pytest.mark.long
def test_consumers_are_listed_and_deleted(run: Run, served: Process, directory: Path) -> None:
    bucket = os.environ["CRDTSYNC_BUCKET"]
    with crdtsync.connect(served.addresses["clients"]) as client:
        client.consumer("search", "p:", bucket=bucket, snapshot=False)
        client.bucket(bucket).flag("p:1").enable()
    (listed,) = json.loads(run("consumers", "list", "-o", "json").out)
    assert (listed["name"], listed["lag"], listed["lag_exact"]) == ("search", 1, True)
    for shown in (run("consumers", "list"), run("status", "--node", str(directory))):
        assert [bucket, "search", "p:", "streaming", "1"] in [line.split()[:5] for line in shown.out.splitlines()]
    assert "Deleted consumer search" in run("consumers", "delete", "search").err
    assert "has no consumer" in run("consumers", "delete", "search").err
    assert run("consumers", "list").out == ""


def test_watch_prints_records_and_their_origin(run: Run, served: Process) -> None:
    with crdtsync.connect(served.addresses["clients"]) as client:
        token = client.token()
        client.bucket(os.environ["CRDTSYNC_BUCKET"]).map("m").update({"a": 1, "b": 2})
    arguments = ("watch", "--after", token, "--records", "--limit", "1")
    line = json.loads(run(*arguments, "-o", "ndjson").out)
    assert (line["type"], line["value"], line["node"], line["time_exact"]) == ("map", {"a": 1, "b": 2}, "served", True)
    assert run(*arguments, "--origin").out.startswith(f"{line['time']}  served  m  map")
