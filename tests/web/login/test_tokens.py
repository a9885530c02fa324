"""Which tokens a node accepts, and how it follows the provider's keys."""

from __future__ import annotations

import json
import logging
import sys
import threading
import time
from pathlib import Path

import httpx
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from jwt.algorithms import OKPAlgorithm, RSAAlgorithm

from crdtsync.access import audit, key_set
from crdtsync.access.policy import Rule
from crdtsync.errors import ConfigError, ProviderUnavailable
from tests.system.integration.waiting import until
from tests.web.login.conftest import Shops
from tests.web.serving import error_of, ok

# The claims of each provider that matter here, its audience, and where it puts the roles and the shop.
PROVIDERS = {
    "Auth0": (
        {"sub": "auth0|65", "aud": ["https://api.example", "https://t.auth0.example/userinfo"], "azp": "page",
         "https://example.com/roles": ["clerk"], "https://example.com/shop": "1"},
        "https://api.example", "https://example.com/roles", "https://example.com/shop",
    ),
    "Keycloak": (
        {"sub": "f:3a:anna", "aud": ["stock", "account"], "realm_access": {"roles": ["admin"]}, "shop": ["1"],
         "resource_access": {"stock.app": {"roles": ["clerk"]}}},
        "stock", "resource_access.stock.app.roles", "shop",
    ),
    "Entra ID": ({"sub": "A-b_c", "aud": "api://stock", "scp": "read clerk", "tid": "1"}, "api://stock", "scp", "tid"),
    "Cognito": (
        {"sub": "5e", "client_id": "1ex23", "token_use": "access", "cognito:groups": ["clerk"], "custom:shop": "1"},
        "1ex23", "cognito:groups", "custom:shop",
    ),
    "Firebase": ({"sub": "Xy9", "aud": "project", "role": "clerk", "shop": 1}, "project", "role", "shop"),
    "Supabase": (
        {"sub": "12", "aud": "authenticated", "role": "authenticated", "user_metadata": {"shop": "10"},
         "app_metadata": {"roles": ["clerk"], "shop": "1"}},
        "authenticated", "app_metadata.roles", "app_metadata.shop",
    ),
}  # fmt: skip


@pytest.fixture(scope="module")
def rsa_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


@pytest.mark.parametrize("name", PROVIDERS)
def test_the_tokens_of_common_providers_can_be_configured(unserved: Shops, rsa_key, tmp_path: Path, name: str) -> None:
    claims, audience, roles, shop = PROVIDERS[name]
    public = RSAAlgorithm.to_jwk(rsa_key.public_key(), as_dict=True)
    published = [{**public, "kid": "e", "use": "enc", "alg": "RSA-OAEP"}, {**public, "kid": "s", "use": "sig"}]
    (tmp_path / "keys.json").write_text(json.dumps({"keys": published}))
    unserved.registry.remove_role("login:clerk")
    unserved.registry.allow("login:clerk", [Rule("read", f"shop-{{{shop}}}")])
    unserved.serve(login_keys=str(tmp_path / "keys.json"), login_audience=audience, login_roles=roles)
    standard = {"iss": unserved.provider.url, "exp": int(time.time()) + 600}
    caller = ok(unserved.client(jwt.encode(claims | standard, rsa_key, "RS256", {"kid": "s"})).get("whoami"))
    assert (caller["name"], caller["via"], caller["actions"]) == (f"login:{claims['sub']}", "login", [])
    assert caller["rules"] == [{"action": "read", "bucket": "shop-1", "prefix": ""}]


def test_invalid_tokens_are_refused_with_a_reason_and_never_logged(shops: Shops, caplog) -> None:
    caplog.set_level(logging.DEBUG, "crdtsync")
    good = shops.token()
    claims, header = jwt.decode(good, options={"verify_signature": False}), {"kid": shops.provider.keys[0]["kid"]}
    head, _, signature = good.split(".")
    refused = [
        (shops.token(lifetime=-1), "has expired"),
        (shops.token(exp=None), "lacks the claim exp"),
        (shops.token(exp="9999999999"), "expiry"),
        (shops.token(exp=time.time() * 1000), "expiry"),
        (shops.token(exp=float("nan")), "expiry"),
        (shops.token(nbf=int(time.time()) + 3600), "not valid yet"),
        (shops.token(iss=shops.provider.url + "/"), "issuer"),
        (shops.token(aud="other", client_id="crdtsync"), "audience"),
        (shops.token(aud=None), "audience"),
        (shops.token(sub=None), "lacks the claim sub"),
        (shops.token(""), "subject"),
        (shops.token("a\nb"), "subject"),
        (shops.token("\ud800"), "subject"),
        (shops.token(padding="x" * 20_000), "exceeds"),
        (f"{head}.{shops.token(shop='10').split('.')[1]}.{signature}", "signature is wrong"),
        (jwt.encode(claims, None, "none", header), "asymmetric"),
        (jwt.encode(claims, "s" * 64, "HS256", header), "asymmetric"),
        ("a.b.c", "not a valid JSON Web Token"),
        ("opaque", "unknown or revoked"),
    ]
    for token, reason in refused:
        status, name, message = error_of(shops.client(token).get("keys"))
        assert (status, name) == (401, "Unauthenticated") and reason in message, (reason, message)
    assert error_of(shops.client().get("keys"))[:2] == (401, "Unauthenticated")
    assert error_of(shops.client(good).get(f"keys/{good[:200]}"))[:2] == (403, "Denied")
    assert error_of(shops.client().post("session", json={"token": good}))[0] == 401
    shops.guard.audit.flush(counts=True)
    assert "default/(token)" in caplog.text and "eyJ" not in caplog.text


def test_only_public_signing_keys_are_used(rsa_key, tmp_path: Path) -> None:
    public = RSAAlgorithm.to_jwk(rsa_key.public_key(), as_dict=True)
    entries = {
        "secret": {"kty": "oct", "k": "c2VjcmV0", "crv": "P-256"},
        "private": RSAAlgorithm.to_jwk(rsa_key, as_dict=True),
        "weak": RSAAlgorithm.to_jwk(rsa.generate_private_key(65537, 1024).public_key(), as_dict=True),
        "malformed": {"kty": "RSA", "n": 5, "e": []},
        "confused": {**public, "alg": "HS256"},
        "rsa": {**public, "alg": "PS256"},
        "edwards": OKPAlgorithm.to_jwk(ed25519.Ed25519PrivateKey.generate().public_key(), as_dict=True),
    }
    file = tmp_path / "keys.json"
    file.write_text(json.dumps({"keys": [{**entry, "kid": name} for name, entry in entries.items()]}))
    assert [key[:2] for key in key_set.read_keys(str(file))] == [("rsa", ("PS256",)), ("edwards", ("EdDSA",))]
    for content, reason in (("<html>", "not a JSON Web Key Set"), (" " * 2**21, "exceed")):
        file.write_text(content)
        with pytest.raises(ProviderUnavailable, match=reason):
            key_set.read_keys(str(file))


def test_a_new_key_is_fetched_and_a_removed_one_stops_working(unserved: Shops, monkeypatch) -> None:
    monkeypatch.setattr(key_set, "PAUSE_SECONDS", 0)
    unserved.serve()
    old = unserved.clerk()
    ok(old.get("keys"))
    unserved.provider.rotate()
    ok(unserved.clerk().get("keys"))
    ok(old.get("keys"))
    assert unserved.provider.fetches == 2
    monkeypatch.setattr(key_set, "REFRESH_SECONDS", 0.05)
    unserved.serve()
    old = unserved.client(old.headers["Authorization"].split()[1])
    ok(old.get("keys"))
    del unserved.provider.keys[0]
    until(lambda: old.get("keys").status_code == 401, 60)


def test_unknown_keys_do_not_flood_the_provider(unserved: Shops, monkeypatch) -> None:
    monkeypatch.setattr(key_set, "PAUSE_SECONDS", 3600)
    unserved.serve()
    ok(unserved.clerk().get("keys"))
    for _ in range(10):
        unserved.provider.rotate()
        assert "not in login_keys" in error_of(unserved.clerk().get("keys"))[2]
    assert unserved.provider.fetches == 1


def test_strangers_get_no_large_body_read_and_few_audit_entries(shops: Shops, monkeypatch) -> None:
    monkeypatch.setattr(audit, "WINDOW", 3600)
    too_large = {"token": "x" * 5000}
    assert shops.client().post("session", json=too_large).status_code == 413
    for token in ("", "crdtsync_unknown", "a.b.c", shops.token()[:-8] + "A" * 8):
        stranger = shops.client(token)
        assert {stranger.post("sync/upload", json=too_large).status_code for _ in range(5)} == {401}
    assert len(shops.guard.audit.tail(outcome="denied")) == audit.BURST["denied"]


def test_an_outage_is_not_a_bad_token_and_known_keys_outlast_it(unserved: Shops, monkeypatch) -> None:
    monkeypatch.setattr(key_set, "PAUSE_SECONDS", 0)
    provider = unserved.provider
    provider.down = True
    unserved.serve()
    known = unserved.clerk()
    response = known.get("keys")
    assert error_of(response)[:2] == (503, "ProviderUnavailable") and response.headers["Retry-After"]
    provider.down = False
    ok(known.get("keys"))
    provider.down = True
    provider.rotate()
    assert error_of(unserved.clerk().get("keys"))[:2] == (503, "ProviderUnavailable")
    ok(known.get("keys"))
    monkeypatch.setattr(key_set, "KEPT_SECONDS", -1)
    assert error_of(known.get("keys"))[:2] == (503, "ProviderUnavailable")


def test_a_hanging_provider_holds_up_nobody_else(unserved: Shops, monkeypatch) -> None:
    monkeypatch.setattr(key_set, "FETCH_SECONDS", 120)
    released, answer, statuses = threading.Event(), unserved.provider.answer, []
    monkeypatch.setattr(unserved.provider, "answer", lambda target: released.wait(120) and answer(target))
    url = unserved.serve()
    waiting = threading.Thread(target=lambda: statuses.append(unserved.clerk().get("keys").status_code))
    waiting.start()
    for _ in range(5):
        ok(unserved.client(unserved.own_token("root", "admin")).get("keys"))
        assert httpx.get(f"{url}/readyz", trust_env=False, verify=False).status_code == 200
    assert not statuses
    released.set()
    waiting.join()
    assert statuses == [200]


def test_a_provider_closes_the_api_while_access_control_is_off(unserved: Shops) -> None:
    unserved.registry.set_enabled(False)
    unserved.serve(insecure=True)
    for client in (unserved.client(), unserved.clerk(), unserved.client("junk")):
        response = client.get("keys")
        assert error_of(response)[:2] == (503, "Unavailable") and "access enable" in response.text
    unserved.registry.set_enabled(True)
    ok(unserved.clerk().get("keys"))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"login_keys": "http://provider.invalid/keys"}, "must be an https URL"),
        ({"login_keys": "https://me:secret@provider.invalid/keys"}, "without a password"),
        ({"login_keys": "file:///keys"}, "must be an https URL"),
        ({"login_audience": []}, "missing: login_audience"),
        ({"login_issuer": ""}, "missing: login_issuer"),
        ({"http_origins": "*"}, "not an origin"),
        ({"http_origins": "null"}, "not an origin"),
        ({"http_origins": "https://app.example/"}, "not an origin"),
        ({"http_origins": "https://app.example:443"}, "not an origin"),
        ({"http_app": "no-such-folder"}, "index.html"),
        ({"user_rate_max": 0}, "it may be"),
        ({"login_key": "x"}, "Did you mean login_keys"),
    ],
    ids=str,
)
def test_bad_settings_are_refused(unserved: Shops, settings: dict, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        unserved.serve(**settings)


def test_a_missing_extra_is_named(unserved: Shops, monkeypatch) -> None:
    monkeypatch.delitem(sys.modules, "crdtsync.access.provider", raising=False)
    monkeypatch.setitem(sys.modules, "jwt", None)
    with pytest.raises(ConfigError, match=r"Install crdtsync\[login\] with"):
        unserved.serve()
