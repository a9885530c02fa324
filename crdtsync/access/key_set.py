"""The public keys of an identity provider: a JSON Web Key Set from a URL or a file, kept current by a thread."""

from __future__ import annotations

import logging
import threading
import time
from concurrent.futures import Future
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

import jwt
import msgspec
import urllib3

from crdtsync.config import is_loopback
from crdtsync.errors import ProviderUnavailable
from crdtsync.support import utf8
from crdtsync.support.request_logs import hide_queries
from crdtsync.version import __version__

log = logging.getLogger("crdtsync.login")
hide_queries()

REFRESH_SECONDS = 300.0  # between fetches; a key that the provider has removed works for this long
RETRY_SECONDS = 30.0  # likewise, after a failure
PAUSE_SECONDS = 5.0  # between fetches at least, however many tokens name an unknown key
FETCH_SECONDS = 5.0
KEPT_SECONDS = 86_400.0  # for which the last keys are used while the provider is unreachable
BYTES_MAX = 1024 * 1024
RSA_BITS_MIN = 2048
HEADERS = {"Accept": "application/json", "User-Agent": f"crdtsync/{__version__}"}
# By the curve of a key, or its type. None uses a shared secret, with which anyone who can verify could also sign.
ALGORITHMS = {
    "RSA": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "P-256": ("ES256",),
    "P-384": ("ES384",),
    "P-521": ("ES512",),
    "Ed25519": ("EdDSA",),
}


class Key(NamedTuple):
    """A public key, and the algorithms that it may verify."""

    id: str | None
    algorithms: tuple[str, ...]
    public: Any


class _Document(msgspec.Struct):
    keys: list[dict[str, Any]]


class KeySet:
    """Thread-safe, and no method blocks. It fetches from construction until `close`."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._keys: list[Key] = []
        self.fetched = 0.0  # Unix time of the last success
        self.problem = ""  # why the last fetch failed or gave no keys
        self._changed = threading.Condition()
        self._running: Future[None] | None = _uncancellable()  # the fetch that is wanted or in progress
        self._paused_until = 0.0
        self._closed = False
        threading.Thread(target=self._run, name="crdtsync-login-keys", daemon=True).start()

    def matching(self, key_id: str | None, algorithm: str) -> list[Key]:
        """Return the keys that may have signed a token with this header."""
        if time.time() - self.fetched > KEPT_SECONDS:
            return []
        named = [key for key in self._keys if key_id is None or key.id in (key_id, None)]
        return [key for key in named if algorithm in key.algorithms]

    def refresh(self) -> Future[None] | None:
        """Ask for a fetch, and return a future for its end. Return None if the last one was too recent."""
        with self._changed:
            if self._running is None and time.monotonic() >= self._paused_until:
                self._running = _uncancellable()
                self._changed.notify()
            return self._running

    def close(self) -> None:
        """Stop fetching."""
        with self._changed:
            self._closed = True
            self._changed.notify()

    def _run(self) -> None:
        while True:
            with self._changed:
                seconds = RETRY_SECONDS if self.problem else REFRESH_SECONDS
                self._changed.wait_for(lambda: self._closed or self._running, seconds)
                if self._closed:
                    return
                running = self._running = self._running or _uncancellable()
            self._fetch()
            with self._changed:
                self._running, self._paused_until = None, time.monotonic() + PAUSE_SECONDS
            running.set_result(None)

    def _fetch(self) -> None:
        try:
            self._keys, self.fetched = read_keys(self._source), time.time()
            problem = "" if self._keys else NO_KEYS
        except ProviderUnavailable as error:
            problem = error.message
        if problem and problem != self.problem:
            log.warning("%s", problem)
        elif self.problem and not problem:
            log.info("The keys of login_keys can be read again.")
        self.problem = problem


NO_KEYS = (
    f"login_keys has no public signing key of a supported kind: RSA of {RSA_BITS_MIN} bits or more, EC or Ed25519."
)


def _uncancellable() -> Future[None]:
    """Many requests wait for one fetch, and the first to give up must not cancel it for the others."""
    future: Future[None] = Future()
    future.set_running_or_notify_cancel()
    return future


def read_keys(source: str) -> list[Key]:
    """Return the usable keys at a URL or in a file. Raises ProviderUnavailable."""
    try:
        content = _download(source) if "://" in source else _read_file(source)
    except (OSError, ValueError, urllib3.exceptions.HTTPError) as error:
        raise _unreadable(_cause_of(error)) from None
    if len(content) > BYTES_MAX:
        raise _unreadable(f"they exceed {BYTES_MAX:,} bytes")
    try:
        document = msgspec.json.decode(utf8.decode(content), type=_Document)
    except (msgspec.DecodeError, ValueError, RecursionError):
        raise _unreadable('the content is not a JSON Web Key Set, {"keys": [...]}') from None
    return [key for entry in document.keys if (key := _key_of(entry)) is not None]


def _unreadable(why: str) -> ProviderUnavailable:
    return ProviderUnavailable(f"The keys of login_keys cannot be read: {why}.")


def _read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read(BYTES_MAX + 1)


def _cause_of(error: BaseException) -> str:
    """Return the system's words for a failure. Those of urllib3 may quote a URL, which can hold a secret."""
    while inner := error.__cause__ or next((each for each in error.args if isinstance(each, Exception)), None):
        error = inner
    if type(error) is OSError:  # as when a proxy refuses
        return error.strerror or str(error)
    return getattr(error, "strerror", None) or type(error).__name__


def _pool_for(url: str) -> urllib3.PoolManager:
    """Return a pool that follows HTTPS_PROXY and NO_PROXY, which urllib3 does not read."""
    parts = urlsplit(url)
    proxy = getproxies().get(parts.scheme)
    if not proxy or is_loopback(parts.hostname or "") or proxy_bypass(parts.netloc):
        return urllib3.PoolManager()
    proxy = proxy if "://" in proxy else f"http://{proxy}"
    login = unquote(urlsplit(proxy).netloc.rpartition("@")[0], "latin-1")  # urllib3 encodes it as that again
    return urllib3.ProxyManager(proxy, proxy_headers=urllib3.make_headers(proxy_basic_auth=login))


def _download(url: str) -> bytes:
    """No redirect is followed, since it could lead to plain HTTP, or to a host that the operator did not name."""
    content, deadline = b"", time.monotonic() + FETCH_SECONDS
    with (
        _pool_for(url) as pool,
        pool.request(
            "GET", url, headers=HEADERS, timeout=FETCH_SECONDS, retries=False, redirect=False, preload_content=False
        ) as response,
    ):
        if response.status >= 300:
            redirect = ", and redirects are not followed" if response.status < 400 else ""
            raise _unreadable(f"the server answered with status {response.status}{redirect}")
        while len(content) <= BYTES_MAX and (part := response.read1(64 * 1024, decode_content=False)):
            if time.monotonic() > deadline:
                raise TimeoutError
            content += part
    return content


def _key_of(entry: dict[str, Any]) -> Key | None:
    """Return None for a key that is for encryption, secret, weak or malformed. Providers publish those too."""
    kind = "RSA" if entry.get("kty") == "RSA" else str(entry.get("crv"))
    algorithms = tuple(each for each in ALGORITHMS.get(kind, ()) if entry.get("alg", each) == each)
    if not algorithms or entry.get("use", "sig") != "sig" or "d" in entry:
        return None
    try:
        public = jwt.PyJWK(entry, algorithms[0]).key
    except (jwt.PyJWTError, KeyError, TypeError, ValueError):
        return None
    if kind == "RSA" and public.key_size < RSA_BITS_MIN:
        return None
    return Key(entry.get("kid"), algorithms, public)
