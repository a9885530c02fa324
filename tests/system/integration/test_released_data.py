"""What each release has stored opens whole.  tests/hub/test_upgrade_from_release.py does the same for running hubs."""

from __future__ import annotations

import datetime
import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.backup import restore
from crdtsync.django import Cache
from crdtsync.hub.store.logs.alerts import load_causes, load_early_warnings
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.node.query_source import QuerySource
from crdtsync.storage.directory import LOCK
from crdtsync.support.portable.locks import is_locked
from tests.system.integration.released import RELEASES, ROOT, Released, unpack_release
from tests.system.integration.waiting import until
from tests.web.serving import served

pytestmark = pytest.mark.long

SECONDS = 60.0
QUICK: dict[str, Any] = {"heartbeat_interval": 0.2, "reconnect_max": 0.2, "close_timeout": 0.5}
WITH_EXPIRY = list(RELEASES)[1:]
RECORDS = {f"item:{number}": {"sku": f"s{number}", "price": number / 4} for number in range(70)}  # enough to be packed


@pytest.fixture
def old(release: str, tmp_path: Path) -> Iterator[Released]:
    released = Released(unpack_release(tmp_path, release))
    yield released
    released.stop()


@pytest.mark.parametrize("release", RELEASES)
def test_a_stopped_cluster_is_upgraded_all_at_once(old: Released, tmp_path: Path) -> None:
    address = old.open(tmp_path / "a", name="a", **QUICK)
    old("(first := node).orset('tags').add('gone')")
    old(f"[first.map(key).lwwregister(name).set(each[name]) for key, each in {RECORDS!r}.items() for name in each]")
    old.open(tmp_path / "b", name="b", join=[address], **QUICK)
    old(f"first.pncounter('n').increment(1), first.backup({str(tmp_path / 'file')!r}), first.close()")
    old("node.pncounter('n').increment(2), node.orset('tags').remove('gone'), node.orset('tags').add('unsent')")
    old.stop()

    with ExitStack() as stack:
        a = stack.enter_context(crdtsync.open(tmp_path / "a", listen=address, **QUICK))
        # The stored record of the other member has only the features of its release.
        a.sortedset("ranks").add("first", 1)
        a.lwwregister("day").set(datetime.date(2024, 2, 29))
        assert a.status()["members"]["b"]["missing_features"] == []
        b = stack.enter_context(crdtsync.open(tmp_path / "b", listen="127.0.0.1:0", **QUICK))
        until(lambda: a.digest() == b.digest(), SECONDS)
        for node in a, b:
            assert (node.get("n"), node.get("tags"), node.get("day").year) == (3, {"unsent"}, 2024)
            assert {key: node.get(key) for key in RECORDS} == RECORDS and not node.status()["rescue"]
    restore([tmp_path / "file"], tmp_path / "restored", new_cluster=True)
    with crdtsync.open(tmp_path / "restored") as node:
        assert {key: value for key, _, value in node.items()} == RECORDS | {"n": 1, "tags": {"gone"}}


@pytest.mark.parametrize("release", WITH_EXPIRY)
def test_a_store_and_a_backup_keep_their_deadlines(old: Released, tmp_path: Path) -> None:
    old.open(tmp_path / "store")
    old("node.lwwregister('string').set(1, ttl=1000), node.map('record').update({'a': 1}, ttl=1000)")
    # Such a write left the deadline's row as it was, with the timestamp of the earlier write.
    old("node.lwwregister('rewritten').set(1, ttl=1000), node.lwwregister('rewritten').compare_and_set(1, 1)")
    old("node.lwwregister('brief').set(1, ttl=2)")
    old(f"node.backup({str(tmp_path / 'file')!r}), node.close()")
    restore([tmp_path / "file"], tmp_path / "restored", new_cluster=True)
    for name in "store", "restored":
        with crdtsync.open(tmp_path / name) as node:
            assert all(900 < (node.ttl(key) or 0) <= 1000 for key in ("string", "record", "rewritten"))
            until(lambda: len(node.local.store.core.named["default"].deadlines) == 3, 30)
            assert "brief" not in node


@pytest.mark.parametrize("release", ["0.3.0", "0.7.0"])
def test_a_query_index_is_used_without_reading_the_records_again(
    old: Released, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    query = "select price from item where sku = 's2'"
    old.open(tmp_path / "store")
    old(f"node.update_many({RECORDS!r}), node.index('item', 'sku'), node.sql({query!r}), node.close()")
    monkeypatch.setattr(QuerySource, "page", lambda *_: pytest.fail("the index is being built again"))
    with crdtsync.open(tmp_path / "store") as node:
        node.map("item:new").update({"sku": "s2", "price": 9.0})
        assert sorted(row["price"] for row in node.sql(query)) == [0.5, 9.0]
        assert "INDEX (sku)" in str(node.sql(f"explain {query}"))


@pytest.mark.parametrize("release", ["0.7.0"])
def test_the_entries_of_a_django_cache_are_kept(old: Released, tmp_path: Path) -> None:
    entries = {"text": "é", "count": 5, "none": None, "list": [1, (2, b"3")], "large": "x" * 2_000_000, "k" * 240: 1}
    old(f"bool(cache := __import__('crdtsync.django').django.Cache({str(tmp_path / 'cache')!r}, {{}}))")
    old(f"cache.set_many({entries!r}, 1000), cache.set('lasting', 1, None), cache.set('text', 'two', version=2)")
    old("cache.incr('count', 2), cache.set('deleted', 1), cache.delete('deleted'), cache.set('brief', 1, 0.01)")
    old("cache.open().close()")
    old.stop()
    until(lambda: not is_locked(tmp_path / "cache" / LOCK), SECONDS)  # or the release's process would serve it
    cache = Cache(tmp_path / "cache", {})
    with cache.open():
        assert cache.get_many([*entries, "lasting", "deleted", "brief"]) == entries | {"count": 7, "lasting": 1}
        assert (cache.get("text", version=2), cache.incr("count"), cache.add("none", 1)) == ("two", 8, False)


@pytest.mark.parametrize("release", ["0.5.0"])
def test_the_alerts_that_a_hub_has_sent_are_known(old: Released, tmp_path: Path) -> None:
    old.open(tmp_path / "store")
    for name, module in ("stored", "store.logs.alerts"), ("kinds", "runtime.lifecycle.alerts"), ("rows", "store.state"):
        old(f"bool({name} := __import__('importlib').import_module('crdtsync.hub.{module}'))")
    old("(store := rows.State(node)), (alert := kinds.FAILING.alert('It is down.', 'erp'))")
    old("stored.save_cause(store, stored.Cause('id', alert, ['It is down.'], 5.0, sent={'team': 'begin'}))")
    old("stored.save_early_warnings(store, {'id': stored.EarlyWarning(alert, 5.0)}), node.close()")
    with crdtsync.open(tmp_path / "store") as node:
        (cause,), (warning,) = load_causes(State(node)), load_early_warnings(State(node)).values()
    assert cause.alert == warning.alert == alerts.FAILING.alert("It is down.", "erp")
    assert (cause.lines, cause.is_due("team"), cause.is_due("other")) == (["It is down."], False, True)


# Opens a client from the entries of a storage, offline, and prints the result of `steps` with the entries after them.
BROWSER = """
const [url, stored] = JSON.parse(process.argv[2]);
const entries = new Map(stored.entries);
const storage = () => ({
  load: async () => ({ revision: stored.revision, entries: new Map(entries) }),
  commit: async (revision, changes) => {
    for (const [key, value] of changes) value === null ? entries.delete(key) : entries.set(key, value);
    return Boolean((stored.revision = revision));
  },
  close() {},
});
let online = false;
const line = (...request) => (online ? fetch(...request) : Promise.reject(new TypeError("offline")));
const client = await open({ urls: [url], subscriptions: [{}], storage, fetch: line, retryMax: 50 });
const result = await steps(client, client.bucket(), (wanted) => (online = wanted));
await client.close();
console.log(JSON.stringify([result, { revision: stored.revision, entries: [...entries] }]));
"""


def in_browser(source: Path, folder: Path, url: str, stored: Any, steps: str) -> Any:
    shutil.copy(source / "crdtsync/web/client/crdtsync.js", folder / "client.mjs")
    head = f'import {{ open }} from "./client.mjs";\nconst steps = async (client, bucket, setOnline) => {{ {steps} }};'
    (folder / "main.mjs").write_text(head + BROWSER)
    command = ["node", folder / "main.mjs", json.dumps([url, stored])]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=SECONDS).stdout)


@pytest.mark.skipif(shutil.which("node") is None, reason="Node.js is not installed")
def test_the_storage_of_a_browser_keeps_its_copy_and_its_unsent_writes(tmp_path: Path) -> None:
    write_offline = """setOnline(true); await client.synced(); setOnline(false);
        await bucket.increment("sold", 2); await bucket.set("note", "unsent");"""
    read_and_send = """const seen = ["title", "sold", "note"].map((key) => bucket.get(key));
        setOnline(true); await client.flush(); return seen;"""
    with crdtsync.open(tmp_path / "store") as node, served(node) as api:
        node.lwwregister("title").set("Lamp")
        url, empty = str(api.base_url.copy_with(path="/")), {"revision": 0, "entries": []}
        _, stored = in_browser(unpack_release(tmp_path, "0.3.0"), tmp_path, url, empty, write_offline)
        assert "sold" not in node
        seen, _ = in_browser(ROOT, tmp_path, url, stored, read_and_send)
        assert seen == [node.get(key) for key in ("title", "sold", "note")] == ["Lamp", 2, "unsent"]
