"""Checks that no two systems have the same rotating refresh token.  The second to use it would revoke both logins."""

from __future__ import annotations

from crdtsync.hub.spec import Findings, HubConfig


def problems(config: HubConfig) -> Findings:
    owners: dict[str, str] = {}
    for name, system in config.systems.items():
        oauth = system.settings.oauth if system.type == "http" and name not in config.without_settings else None
        if not (oauth and oauth.refresh_token and oauth.rotates):
            continue
        if (owner := owners.setdefault(oauth.refresh_token, name)) != name:
            message = f"{owner} has the same refresh token, which may be good for one use. Log in once for each system."
            yield ("systems", name, "oauth", "refresh_token"), message
