"""Pages of other origins (CORS), and the application's own files, also in Chromium."""

from __future__ import annotations

import http.client
import json
from pathlib import Path

import pytest

from crdtsync.web.server import Context, HttpServer
from crdtsync.web.settings import WebSettings
from tests.web.console.conftest import browser  # noqa: F401
from tests.web.login.conftest import Shops
from tests.web.serving import client_of, error_of, ok

ORIGIN, ALLOW = "https://app.example", "access-control-allow-origin"
PREFLIGHT = {"Origin": ORIGIN, "Access-Control-Request-Method": "PUT"}
FETCH = """async ([url, options]) => {
    try {
        const response = await fetch(url, options);
        return [response.status, (await response.json()).error?.name, response.headers.has("Retry-After")];
    } catch (error) {
        return error.name;
    }
}"""
WORKER = """
addEventListener("install", (event) => event.waitUntil(caches.open("app").then((all) => all.addAll(["./", "app.js"]))));
addEventListener("fetch", (event) => event.respondWith(
    caches.match(event.request).then((found) => found ?? fetch(event.request))));
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "dist"
    folder.mkdir()
    page = '<link rel="manifest" href="app.webmanifest"><script type="module" src="app.js"></script>'
    (folder / "index.html").write_text(f"<!doctype html>{page}")
    (folder / "app.js").write_text('document.title = "Stock"; navigator.serviceWorker.register("sw.js");')
    (folder / "sw.js").write_text(WORKER)
    (folder / "app.webmanifest").write_text(json.dumps({"name": "Stock", "start_url": "./"}))
    return folder


def test_cors_is_off_until_an_origin_is_listed(unserved: Shops) -> None:
    for origins in ([], ["https://app.example.org", "http://app.example"]):
        unserved.serve(http_origins=origins)
        anna = unserved.clerk()
        for response in (anna.options("keys", headers=PREFLIGHT), anna.get("keys", headers={"Origin": ORIGIN})):
            assert error_of(response)[:2] == (403, "Denied") and ALLOW not in response.headers


def test_a_starting_node_says_so_across_origins(unserved: Shops) -> None:
    context = Context(WebSettings(http_origins=(ORIGIN,)))
    with (
        HttpServer(context, "127.0.0.1:0", unserved.node.config, "", "", False) as server,
        client_of(server.url) as api,
    ):
        assert api.options("keys", headers=PREFLIGHT).status_code == 204
        response = api.get("keys", headers={"Origin": ORIGIN})
        assert (response.status_code, response.headers[ALLOW]) == (503, ORIGIN)


def test_a_cookie_counts_only_on_the_same_origin(unserved: Shops) -> None:
    unserved.serve(http_origins=[ORIGIN])
    console, login = unserved.client(), {"token": unserved.own_token("root", "admin")}
    assert error_of(console.post("session", json=login, headers={"Origin": ORIGIN}))[0] == 403
    ok(console.post("session", json=login))
    assert error_of(console.put("keys/x", json=1, headers={"Origin": ORIGIN}))[0] == 401
    assert error_of(console.delete("session", headers={"Origin": ORIGIN}))[0] == 403
    ok(console.put("keys/x", json=1))


def test_only_the_web_files_inside_the_folder_are_served(unserved: Shops, folder: Path) -> None:
    for name in ("../outside.json", "node.key", ".env.json"):
        (folder / name).write_text("private")
    (folder / "link.json").symlink_to(folder.parent / "outside.json")
    (folder / "inner.js").mkdir()
    url = unserved.serve(http_app=str(folder))
    client = unserved.client()
    page = client.get(f"{url}/app?shop=1", follow_redirects=True)
    assert (str(page.url), page.text) == (f"{url}/app/?shop=1", (folder / "index.html").read_text())
    assert client.get(page.url, headers={"If-None-Match": page.headers["ETag"]}).status_code == 304
    assert client.get(f"{url}/app/app.webmanifest").headers["Content-Type"] == "application/manifest+json"
    assert client.put(page.url).status_code == 404
    outside = ("../outside.json", "%2e%2e%2foutside.json", str(folder.parent / "outside.json"), "link.json")
    for name in (*outside, "node.key", ".env.json", "inner.js", "a%00.js", "x" * 5000):
        connection = http.client.HTTPConnection(url.removeprefix("http://"))  # which sends the path as it is
        connection.request("GET", f"/app/{name}")
        assert connection.getresponse().status == 404, name
        connection.close()


@pytest.mark.long
def test_chromium_calls_a_node_from_another_origin(unserved: Shops, folder: Path, browser) -> None:  # noqa: F811
    listed, unlisted = unserved.serve(http_app=str(folder)), unserved.serve(http_app=str(folder))
    api = unserved.serve(http_origins=[listed], user_streams_max=1) + "/api/v1/"
    headers = {"Authorization": f"Bearer {unserved.token()}", "Content-Type": "application/json"}
    put = {"method": "PUT", "headers": headers | {"Idempotency-Key": "1"}, "body": "{}"}
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(f"{unlisted}/app/")
        assert page.evaluate(FETCH, [api + "keys/stock:1:jam", put]) == "TypeError"
        assert ok(unserved.clerk().get("keys?prefix=stock:1:jam"))["keys"] == []
        page.goto(f"{listed}/app/")
        assert page.evaluate(FETCH, [api + "keys/stock:1:jam", put]) == [200, None, False]
        assert page.evaluate(FETCH, [api + "keys/stock:10:jam", put]) == [403, "Denied", False]
        assert page.evaluate(FETCH, [api + "nothing", put]) == [404, "NotFound", False]

        assert context.request.post(api + "session", data={"token": unserved.own_token("root", "admin")}).ok
        assert page.evaluate(FETCH, [api + "keys", {"credentials": "include"}]) == "TypeError"
        assert page.evaluate(FETCH, [api + "keys", {}]) == [401, "Unauthenticated", False]

        feed = [api + "changes", {"headers": headers}]
        page.evaluate("async ([url, options]) => { window.feed = await fetch(url, options); }", feed)
        assert page.evaluate(FETCH, [api + "changes?prefix=stock:", feed[1]]) == [429, "TooManyRequests", True]
        unserved.registry.block("anna")
        assert "AccessWithdrawn" in page.evaluate("feed.text()")


@pytest.mark.slow
@pytest.mark.long
def test_chromium_installs_the_page_and_loads_it_offline(unserved: Shops, folder: Path, browser) -> None:  # noqa: F811
    url = unserved.serve(http_app=str(folder))
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(f"{url}/app/")
        assert page.evaluate("navigator.serviceWorker.ready.then((worker) => worker.scope)") == f"{url}/app/"
        assert "Stock" in context.new_cdp_session(page).send("Page.getAppManifest")["data"]
        anna = {"headers": {"Authorization": f"Bearer {unserved.token()}"}}
        assert page.evaluate(FETCH, ["../api/v1/keys", anna]) == [200, None, False]
        (folder / "app.js").unlink()
        context.set_offline(True)
        page.reload()
        assert page.title() == "Stock"
