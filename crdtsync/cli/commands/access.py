"""`crdtsync access`: users, roles and tokens, and the switch that enforces them."""

from __future__ import annotations

import math
from typing import Any

import click

from crdtsync.cli.options import Function, Remote, operator_options
from crdtsync.cli.output import say
from crdtsync.daemon.escape import safe

Rules = list[dict[str, str]]
LIFETIME_MAX = 100 * 365 * 86_400  # seconds


def rule_options(function: Function) -> Function:
    """Add the options that `rules_of` takes."""
    for option in (
        click.option("--in", "bucket", default="", metavar="BUCKET", help="Limit --read and --write to this bucket."),
        click.option(
            "--action", "actions", multiple=True, metavar="ACTION",
            help="One of cluster.view, cluster.admin, hub.view, hub.operate, audit.read, access.manage. Repeatable.",
        ),
        click.option("--write", multiple=True, metavar="PREFIX", help="Write keys with this prefix. Repeatable."),
        click.option("--read", multiple=True, metavar="PREFIX", help="Read keys with this prefix. Repeatable."),
    ):  # fmt: skip
        function = option(function)
    return function


def rules_of(read: tuple[str, ...], write: tuple[str, ...], actions: tuple[str, ...], bucket: str) -> Rules:
    """Return the rules that the options describe."""
    if bucket and not (read or write):
        raise click.UsageError("--in needs --read or --write.")
    if {"read", "write"} & set(actions):
        raise click.UsageError("Use --read PREFIX or --write PREFIX for data; the prefix '' means all keys.")
    if starred := [prefix for prefix in (*read, *write) if prefix.endswith("*")]:
        raise click.UsageError(f"A prefix has no wildcards. Write {starred[0].rstrip('*')!r} for {starred[0]!r}.")
    data = [("read", prefix) for prefix in read] + [("write", prefix) for prefix in write]
    return [{"action": action, "bucket": bucket, "prefix": prefix} for action, prefix in data] + [
        {"action": action} for action in actions
    ]


def _described(rules: Rules) -> str:
    from crdtsync.access.policy import Rule

    return ", ".join(str(Rule(**rule)) for rule in rules)


def _policy(remote: Remote) -> dict[str, Any]:
    with remote.operator() as operator:
        return operator.access()


def _change(remote: Remote, done: str, **change: Any) -> None:
    with remote.operator() as operator:
        operator.change_access(**change)
    say(done)


@click.group("access")
def command() -> None:
    """Manage users, roles and tokens, and switch access control on.

    A user is identified by a token, or by the name in a client certificate. Changes apply to the whole cluster. They
    restrict nobody until `crdtsync access enable`.

    \b
    crdtsync access user add alice --read product: --node DIR
    crdtsync access token create alice --node DIR
    crdtsync access enable --node DIR
    """


@command.command("status")
@operator_options
def status(remote: Remote) -> None:
    """Show whether access control is on."""
    policy = _policy(remote)
    counts = {name: len(policy[name]) for name in ("users", "roles", "tokens")}
    lines = [f"Access control is {'on' if policy['enabled'] else 'off'}.", *(f"{k}: {n}" for k, n in counts.items())]
    remote.printer.one({"enabled": policy["enabled"], **counts}, lines)


@command.command("enable")
@operator_options
def enable(remote: Remote) -> None:
    """Deny every request that no role permits, on all nodes.

    Node certificates and the socket in a node's data directory keep full access. All other programs and people need a
    user with a role first, including those with an operator certificate.
    """
    _change(remote, "Access control is on. Requests that no role permits are denied.", enabled=True)


@command.command("disable")
@operator_options
def disable(remote: Remote) -> None:
    """Switch access control off. Users, roles and tokens are kept."""
    _change(remote, "Access control is off.", enabled=False)


@command.group("user")
def user() -> None:
    """Add, list and remove users, grant and revoke their roles, and block end users."""


@user.command("add")
@click.argument("name", metavar="NAME")
@click.option("--role", "roles", multiple=True, metavar="ROLE", help="Grant this role. Repeatable.")
@rule_options
@operator_options
def add_user(remote: Remote, name: str, roles: tuple[str, ...], **options: Any) -> None:
    """Add a user, or add to the permissions of an existing one.

    --read, --write and --action put rules in the role "user:NAME", and grant that role.
    """
    rules = rules_of(**options)
    if not (rules or roles):
        raise click.UsageError("Give the user a --role, or rules with --read, --write or --action.")
    with remote.operator() as operator:
        if roles:
            operator.change_access(grant={"user": name, "roles": roles})
        if rules:
            operator.change_access(allow={"role": f"user:{name}", "rules": rules})
            operator.change_access(grant={"user": name, "roles": [f"user:{name}"]})
        policy = operator.access()
    say(f"{name} may: {next((row['may'] for row in _users(policy) if row['name'] == name), '')}")
    if not policy["enabled"]:
        say("Access control is off until you run `crdtsync access enable`.")


def _users(policy: dict[str, Any]) -> list[dict[str, Any]]:
    rules = {role["name"]: role["rules"] for role in policy["roles"]}
    return [
        row
        | {"may": ", ".join(dict.fromkeys(_described([rule]) for role in row["roles"] for rule in rules.get(role, ())))}
        for row in policy["users"]
    ]


@user.command("list")
@operator_options
def list_users(remote: Remote) -> None:
    """List the users, their roles and what they may do, and the end users who are blocked."""
    policy = _policy(remote)
    blocked = [{"name": f"login:{subject}", "roles": [], "may": "(blocked)"} for subject in policy.get("blocked", ())]
    rows = _users(policy) + blocked
    if remote.output == "table":
        rows = [row | {"roles": ", ".join(row["roles"]) or None} for row in rows]
    remote.printer.rows(rows, ("name", "roles", "may"), empty="There are no users.")


@user.command("revoke")
@click.argument("name", metavar="NAME")
@click.argument("roles", nargs=-1, required=True, metavar="ROLE...")
@operator_options
def revoke_roles(remote: Remote, name: str, roles: tuple[str, ...]) -> None:
    """Revoke roles from a user."""
    _change(remote, f"{name} no longer has {', '.join(roles)}.", revoke={"user": name, "roles": roles})


@user.command("remove")
@click.argument("name", metavar="NAME")
@operator_options
def remove_user(remote: Remote, name: str) -> None:
    """Remove a user with all roles and tokens. Their open streams end."""
    _change(remote, f"The user {name} was removed.", remove_user=name)


@user.command("block")
@click.argument("subject", metavar="SUBJECT")
@operator_options
def block_user(remote: Remote, subject: str) -> None:
    """Refuse an end user, even with a valid token. Their open streams end.

    SUBJECT is the `sub` claim of their tokens, or their name in the audit log, login:SUBJECT.
    """
    _change(remote, f"The end user {subject} is blocked.", block=subject)


@user.command("unblock")
@click.argument("subject", metavar="SUBJECT")
@operator_options
def unblock_user(remote: Remote, subject: str) -> None:
    """Accept a blocked end user's tokens again."""
    _change(remote, f"The end user {subject} is no longer blocked.", unblock=subject)


@command.group("role")
def role() -> None:
    """Create, change, list and remove roles."""


@role.command("allow")
@click.argument("name", metavar="ROLE")
@rule_options
@operator_options
def allow(remote: Remote, name: str, **options: Any) -> None:
    """Add rules to a role, creating it if needed. The prefix '' means all keys. Writing does not include reading.

    A role named login:NAME is for end users whose tokens have the role NAME, and login:* is for all of them. Its
    buckets and prefixes may name claims, as in --in 'shop-{shop}'.
    """
    if not (rules := rules_of(**options)):
        raise click.UsageError("Give rules with --read, --write or --action.")
    _change(remote, f"Added to {name}: {_described(rules)}", allow={"role": name, "rules": rules})


@role.command("disallow")
@click.argument("name", metavar="ROLE")
@rule_options
@operator_options
def disallow(remote: Remote, name: str, **options: Any) -> None:
    """Remove rules from a role. Name each rule with the same options that added it."""
    if not (rules := rules_of(**options)):
        raise click.UsageError("Give rules with --read, --write or --action.")
    _change(remote, f"Removed from {name}: {_described(rules)}", disallow={"role": name, "rules": rules})


@role.command("list")
@operator_options
def list_roles(remote: Remote) -> None:
    """List the roles and their rules."""
    rows = _policy(remote)["roles"]
    if remote.output == "table":
        rows = [
            row | {"rules": _described(row["rules"]), "built_in": "yes" if row["built_in"] else "no"} for row in rows
        ]
    remote.printer.rows(rows, ("name", "built_in", "rules"))


@role.command("remove")
@click.argument("name", metavar="ROLE")
@operator_options
def remove_role(remote: Remote, name: str) -> None:
    """Remove a role, and revoke it from all users who have it."""
    _change(remote, f"The role {name} was removed.", remove_role=name)


@command.group("token")
def token() -> None:
    """Create, list and revoke bearer tokens."""


@token.command("create")
@click.argument("name", metavar="USER")
@click.option("--expires", metavar="DURATION", help="Lifetime, such as 12h or 90d.  [default: unlimited]")
@operator_options
def create_token(remote: Remote, name: str, expires: str | None) -> None:
    """Print a new token for a user. The cluster stores only its hash, so it cannot be shown again."""
    from crdtsync.hub.kit.units import Seconds

    try:
        lifetime = 0 if expires is None else Seconds.parse(expires)
    except ValueError:
        lifetime = -1
    if expires is not None and not 0 < lifetime <= LIFETIME_MAX:
        raise click.UsageError(
            f"--expires is {safe(expires)!r}; give a duration from 1s to 36500d, such as 12h or 90d."
        )
    with remote.operator() as operator:
        created = operator.change_access(create_token={"user": name, "lifetime_seconds": math.ceil(lifetime)})
    remote.printer.one({"id": created.token_id, "user": name, "token": created.token}, [safe(created.token)])
    say(f"Token {created.token_id} of {name}. Store it now: it is not shown again.")


@token.command("list")
@operator_options
def list_tokens(remote: Remote) -> None:
    """List the ids and expiry times of tokens."""
    remote.printer.rows(_policy(remote)["tokens"], ("id", "user", "created", "expires"), empty="There are no tokens.")


@token.command("revoke")
@click.argument("token_id", metavar="ID")
@operator_options
def revoke_token(remote: Remote, token_id: str) -> None:
    """Revoke a token, and end its open streams and sessions.

    ID is the part of the token between its two underscores.
    """
    from crdtsync.access.registry import TOKEN

    _change(remote, "The token was revoked.", revoke_token=TOKEN.sub(r"\1", token_id.strip()))
