"""What the backend does while its node is frozen, is being restarted, or has a full disk."""

import asyncio
import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import pytest

from crdtsync.devtools.ports import free_address
from crdtsync.django import Cache, plans
from crdtsync.django.stores import Directory
from crdtsync.errors import CrdtsyncError, DiskFull
from crdtsync.handles.cache_calls import Invalidation
from crdtsync.sharing.greeting import IDENTIFY, ask
from tests.django.conftest import SESSION
from tests.platforms.marks import needs
from tests.system.integration.waiting import until


def impatient(cache, seconds=0.02):
    """Return another backend for the same entries."""
    return Cache(cache._directory.path, {"OPTIONS": {"bucket": cache._entries._bucket, "SOCKET_TIMEOUT": seconds}})


@contextmanager
def frozen(cache):
    pid = ask(cache._directory.path, IDENTIFY).pid
    os.kill(pid, signal.SIGSTOP)
    try:
        until(lambda: all(") T " in each.read_text() for each in Path(f"/proc/{pid}/task").glob("*/stat")))
        yield
    finally:
        os.kill(pid, signal.SIGCONT)
        cache._directory.outage.silent_since = 0


@needs("/proc")
@pytest.mark.slow
def test_a_frozen_node_gives_misses_and_errors_and_no_old_value_returns(cache, caplog):
    cache.set_many({"kept": "page", "set": "old", "deleted": "old", "n": 1, SESSION: {"user": "ada"}})
    hasty = impatient(cache)
    with frozen(cache):
        assert hasty.get("kept", "miss") == asyncio.run(hasty.aget("kept", "miss")) == "miss"
        assert hasty.get_many(["kept"]) == {} and "kept" not in hasty and hasty.ttl("kept") == 0
        assert not hasty.add("added", 1) and not hasty.touch("kept")
        assert hasty.set_many({"set": "new"}) == ["set"] and hasty.get_or_set("other", "computed") == "computed"
        for needed in (
            lambda: hasty.delete("deleted"), lambda: asyncio.run(hasty.adelete_many(["deleted"])), hasty.clear,
            lambda: hasty.delete_pattern("*"), lambda: hasty.incr("n"), lambda: hasty.get(SESSION),
            lambda: hasty.set(SESSION, {}), lambda: hasty.add(SESSION + "2", {}),
        ):  # fmt: skip
            with pytest.raises(CrdtsyncError):
                needed()
    assert "is unavailable" in caplog.text and SESSION not in caplog.text
    found = cache.get_many(["kept", "set", "deleted", "added", "n", SESSION])
    assert found == {"kept": "page", "n": 1, SESSION: {"user": "ada"}}


@needs("/proc")
def test_a_write_whose_caller_has_given_up_is_not_applied_later(cache):
    cache.get("page")
    with frozen(cache):
        assert impatient(cache).set_many({"page": "stale"}) == ["page"]
        cache._entries._owed.clear()  # as if the worker had ended
    assert [cache.get("page") for _ in range(20)] == [None] * 20


@needs("/proc")
def test_a_new_version_that_fails_leaves_no_old_value(cache):
    for version in (1, 2):
        cache.set_many({"page": "old", SESSION: {"user": "ada"}}, version=version)
    with frozen(cache):
        for key in ("page", SESSION):
            with pytest.raises(CrdtsyncError):
                impatient(cache).incr_version(key)
    assert cache.get_many(["page", SESSION]) == cache.get_many(["page", SESSION], 2) == {SESSION: {"user": "ada"}}


def test_a_late_invalidation_spares_what_was_written_since(cache):
    cache.set("n", 0)
    cache._entries._owed[Invalidation(b":1:n")] = plans.monotonic() - 60
    assert cache.incr("n") == 1 and not cache._entries._owed


@needs("/proc")
def test_a_new_worker_does_not_wait_for_a_frozen_node(cache):
    cache.open()
    fresh = Cache(cache._directory.path, {"OPTIONS": {"SOCKET_TIMEOUT": 0.02, "durability": "group"}})
    with frozen(cache):
        assert fresh.get("page") is asyncio.run(fresh.aget("page")) is fresh._directory.store_if_open() is None


def test_a_node_that_cannot_start_is_not_started_for_each_call(tmp_path, monkeypatch):
    monkeypatch.setattr("crdtsync.django.stores.SharedStore", start := mock.Mock(side_effect=DiskFull("Full.")))
    cache = Cache(tmp_path, {})
    assert cache.get("page") is None and cache.set_many({"page": 1}) == ["page"] and start.call_count == 1


def test_the_calls_of_a_request_share_their_time(tmp_path, monkeypatch):
    runner, now, waits = plans.Runner(Directory(tmp_path, {}), 1.0), 100.0, []
    monkeypatch.setattr(plans, "monotonic", lambda: now)
    for is_needed in (False, False, False, True, True, False):
        began = now
        waits.append(seconds := runner._seconds(now, is_needed))
        now += seconds
        runner._note_failure(DiskFull("Full."), began, seconds)
    assert waits == pytest.approx([1, 0.1, 0.1, 3.8, 0.1, 0.1])
    assert runner._seconds(now + 2, False) == 1


@needs("/proc")
@pytest.mark.long
def test_counts_are_exact_through_kills_of_the_node(tmp_path):
    cache = Cache(tmp_path / "data", {"OPTIONS": {"SOCKET_TIMEOUT": 60}})
    with cache.open():
        cache.add("n", 0)
        for number in range(1, 4):
            os.kill(ask(cache._directory.path, IDENTIFY).pid, signal.SIGKILL)
            assert cache.incr("n") == number and cache.get("n") == number


@needs("/proc")
@pytest.mark.long
def test_a_restart_beside_a_silent_site_logs_nobody_out(tmp_path):
    first, patient = free_address(), {"SOCKET_TIMEOUT": 60, "connect_timeout": 3}
    east = Cache(tmp_path / "east", {"OPTIONS": {"listen": first, **patient}})
    west = Cache(tmp_path / "west", {"OPTIONS": {"listen": free_address(), "join": [first], **patient}})
    with east.open(), west.open():
        west.set(SESSION, {"user": "ada"})
        with frozen(east):
            os.kill(ask(west._directory.path, IDENTIFY).pid, signal.SIGKILL)
            assert west.get(SESSION) == {"user": "ada"}


@pytest.fixture
def small_disk(tmp_path):
    command = ["mount", "-t", "tmpfs", "-o", "size=80m", "tmpfs", str(tmp_path)]
    if sys.platform != "linux" or subprocess.run(command, capture_output=True).returncode:
        pytest.skip("mounting a small file system needs root")
    yield tmp_path
    subprocess.run(["umount", "--lazy", str(tmp_path)], check=True)


@pytest.mark.long
def test_on_a_full_disk_pages_miss_and_sessions_can_be_read(small_disk):
    cache, ballast = Cache(small_disk / "data", {"OPTIONS": {"SOCKET_TIMEOUT": 20}}), small_disk / "ballast"
    with cache.open():
        cache.set_many({"set": "old", "deleted": "old", "kept": "page", SESSION: {"user": "ada"}}, None)
        with pytest.raises(OSError, match="No space"):
            ballast.write_bytes(bytes(80 * 2**20))
        for size in (500_000, 10_000, 100, 0):
            until(lambda size=size: any(cache.set_many({"filler": os.urandom(size)}) for _ in range(100)))
        cache.set("set", "new")
        with pytest.raises(DiskFull):
            cache.delete("deleted")
        with pytest.raises(DiskFull):
            cache.set(SESSION, {"user": "eve"})
        assert cache.get("set") is cache.get("deleted") is None and cache.get(SESSION) == {"user": "ada"}
        ballast.unlink()
        until(lambda: cache.get("kept"))
        assert cache.get_many(["set", "deleted", SESSION]) == {SESSION: {"user": "ada"}}
