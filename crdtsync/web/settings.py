"""Settings of the HTTP server for applications in browsers. They can be checked without any optional package."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

import msgspec

from crdtsync.config import Config, check_names, is_loopback
from crdtsync.errors import ConfigError
from crdtsync.settings.bounds import SOME

LISTS = ("http_origins", "login_audience", "login_roles")
# As a browser sends it. Packaged applications have schemes of their own, such as capacitor://localhost.
ORIGIN = re.compile(r"[a-z][a-z0-9+.-]*://([a-z0-9._-]+|\[[0-9a-f:]+\])(:[0-9]{1,5})?")
DEFAULT_PORT = re.compile(r"http://.*:80|https://.*:443")


class WebSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`serve_http(node, address, **settings)` takes each as a keyword argument."""

    # -- browsers and end users
    http_origins: tuple[str, ...] = ()  # origins whose pages may call the API, like "https://app.example"; empty: none
    http_app: str = ""  # folder of an application's static files, served without login at /app/; empty: none
    login_keys: str = ""  # https URL or file of the identity provider's JSON Web Key Set; empty: no end users
    login_issuer: str = ""  # the `iss` claim that end users' tokens must have
    login_audience: tuple[str, ...] = ()  # accepted audiences; an end user's token must have one of them in its `aud`
    # claim, or in `client_id` if it has no `aud`
    login_roles: tuple[str, ...] = ("roles",)  # claims that give an end user roles; the value VALUE in such a claim
    # gives the role named "login:VALUE"
    user_rate_max: float = 50.0  # HTTP requests that each end user may make per second; a burst may use ten seconds'
    # worth of requests at once
    user_streams_max: int = 16  # HTTP streams that each end user may have open; the same limit applies separately to
    # the user's other requests in progress
    limit_all_users: bool = False  # apply user_rate_max and user_streams_max not only to end users, but also to the
    # users of the cluster's access control

    def validate(self) -> WebSettings:
        """Return self, or raise a ConfigError that names the invalid setting and its allowed values."""
        for origin in self.http_origins:
            if not ORIGIN.fullmatch(origin) or DEFAULT_PORT.fullmatch(origin):
                raise ConfigError(
                    f"http_origins has {origin!r}, which is not an origin as browsers send it.",
                    hint='Write it like "https://app.example" or "http://localhost:5173": in lower case, and without '
                    "a wildcard, a path, a final slash or a default port.",
                )
        for name, least in (("user_rate_max", 0.1), ("user_streams_max", 1)):
            if not least <= getattr(self, name) <= SOME:
                raise ConfigError(f"{name} is {getattr(self, name)}; it may be {least} to {SOME:,}.")
        needed = ("login_keys", "login_issuer", "login_audience")
        missing = [name for name in needed if not getattr(self, name)]
        if 0 < len(missing) < len(needed):
            raise ConfigError(f"A login needs {', '.join(needed)} together; missing: {', '.join(missing)}.")
        if "" in self.login_audience:
            raise ConfigError("login_audience has an empty entry.")
        if "://" in self.login_keys and not _is_safe_url(self.login_keys):
            raise ConfigError(
                "login_keys must be an https URL without a password, an http URL on loopback, or a file.",
                hint="Use the jwks_uri in the provider's /.well-known/openid-configuration.",
            )
        return self

    def check_node(self, config: Config) -> None:
        """Raise ConfigError if a node with `config` cannot use these settings."""
        if self.login_keys and config.is_edge:
            raise ConfigError(
                'login_keys is a setting of members, and role is "edge": an edge node has no access rules.',
                hint="Let end users connect to a member.",
            )


def make_web_settings(settings: Mapping[str, Any]) -> WebSettings:
    """Build and validate WebSettings from names and plain values. Raises ConfigError."""
    check_names(settings, WebSettings)
    plain = {name: [value] if name in LISTS and isinstance(value, str) else value for name, value in settings.items()}
    try:
        return msgspec.convert(plain, WebSettings).validate()
    except msgspec.ValidationError as error:
        raise ConfigError(f"Invalid settings: {error}.") from None


def _is_safe_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        if not parts.hostname or parts.port == 0 or parts.username is not None:
            return False
    except ValueError:
        return False
    return parts.scheme == "https" or (parts.scheme == "http" and is_loopback(parts.hostname))
