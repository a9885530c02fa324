"""The policy in the store, and the changes to it.

The policy bucket holds three ordinary CRDTs: the flag `enabled`, the OR-Set `facts` and the G-Set `revocations`. A fact
says that a user, role, rule, grant or token exists. It depends on some subjects (a grant on itself, its user and its
role), and is stamped with the number of revocations of those subjects that its writer had seen. It counts only while
that is still the number of their revocations. A revocation therefore also cancels the facts written concurrently.

The rules of end users and their blocks are facts of their own kinds.

A stored policy may have ordinary users and roles whose names start with "login:". So such a name is refused only once
`Policy.has_end_users`. A role may thus have both kinds of rules under one name, and changes apply to both.
"""

from __future__ import annotations

import hashlib
import re
import secrets
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from crdtsync.access.actions import ACTIONS, DATA_ACTIONS, POLICY_BUCKET, RESERVED_BUCKETS, is_hub_state
from crdtsync.access.claims import check_patterns, example_of
from crdtsync.access.policy import BUILT_IN_ROLES, LOGIN, OFF, SUBJECT_BYTES, Policy, Rule, Token
from crdtsync.errors import Misuse, RowDamaged
from crdtsync.rows import keys
from crdtsync.security.identity import NAME_BYTES

if TYPE_CHECKING:
    from crdtsync.node.node import Node

Fact = tuple[Any, ...]  # its kind, then the fields in FIELDS
FIELDS = {
    "user": (str,),
    "role": (str,),
    "rule": (str, str, str, str),  # role, then the fields of Rule
    "grant": (str, str),  # user, role
    "token": (str, str, str, int, int),  # the fields of Token
    "login-rule": (str, str, str, str),  # as "rule", with patterns; an end users' role exists while it has rules
    "block": (str,),  # an end user's subject
}
FACTS_MAX = 10_000  # every node reads all of them after each change
EXPIRED_KEPT = 7 * 86_400  # seconds for which an expired token stays listed, and is reported as expired
TOKEN = re.compile(r"crdtsync_([0-9a-f]{12})_[0-9a-f]{64}")  # the group is the token's id, which is not secret
WEB_TOKEN = re.compile(r"eyJ[\w-]+\.[\w.-]*")  # a JSON Web Token, or its start
OWN_ROLE = "user:"  # + a user's name: the role that the command line creates for that user's own rules
LOCKED = Policy(True, {}, {}, ())  # applies while the policy cannot be read


def digest_of(token: str) -> str:
    """Return the stored form of a token. It has 256 random bits, so a slow hash would add nothing."""
    return hashlib.sha256(token.encode()).hexdigest()


def subjects_of(fact: Fact) -> list[Fact]:
    """Return the facts whose revocation cancels this one."""
    match fact:
        case ("rule" | "login-rule", role, *_):
            return [fact, ("role", role)]
        case ("grant", user, role):
            return [fact, ("user", user), ("role", role)]
        case ("token", _, user, *_):
            return [fact, ("user", user)]
    return [fact]


def _decode(elements: Iterable[Any]) -> Iterable[tuple[str, Fact, Any]]:
    """Yield (element, fact, last item) of set elements, skipping unknown forms, as from a later version."""
    for element in elements:
        try:
            kind, *fields, last = msgspec.json.decode(element, type=list[str | int])
        except (ValueError, TypeError):
            continue
        if tuple(map(type, fields)) == FIELDS.get(str(kind)):
            yield element, (kind, *fields), last


def _encode(fact: Fact, last: int | str) -> str:
    return msgspec.json.encode([*fact, last]).decode()


class Registry:
    """Reads and changes the policy through one node. Thread-safe. A change is on disk when it returns."""

    def __init__(self, node: Node) -> None:
        self._node, self._local, self._buckets = node, node.local, node.local.store.core.named
        self._cached: tuple[object, dict[int, int], Policy] = (None, {}, LOCKED)
        self._changing = threading.RLock()

    @property
    def policy(self) -> Policy:
        """The current policy. It is cached until the bucket's version vector changes."""
        rows = self._buckets.get(POLICY_BUCKET)
        if rows is None or not rows.clock:
            engine = None if self._local.config.is_edge else self._local.engine  # an edge node never gets the policy
            return LOCKED if engine is not None and POLICY_BUCKET in engine.bootstrap.pending else OFF
        cached_rows, clock, policy = self._cached
        while rows is not cached_rows or rows.clock != clock:
            with self._local.store.lock:
                rows = cached_rows = self._buckets[POLICY_BUCKET]
                clock = dict(rows.clock)
            try:
                policy = self._read()
            except RowDamaged:
                return self._cached[2]
            if rows.damaged:  # the missing row may be a revocation
                return self._cached[2]
            self._cached = rows, clock, policy
        return policy

    @property
    def awaited(self) -> bool:
        """Whether the node is joining a cluster whose policy has not arrived yet. Until then nothing is permitted."""
        return self.policy is LOCKED and self._node.state != "member"

    def _stored(self) -> tuple[dict[str, Fact], list[str], Counter[Fact]]:
        """Return the valid facts by set element, the elements of cancelled facts, and the revocations by subject."""
        bucket = self._node.bucket(POLICY_BUCKET)
        facts = list(_decode(bucket.orset("facts").value))
        revoked = Counter(fact for _, fact, _ in _decode(bucket.gset("revocations").value))
        valid = {element: fact for element, fact, stamp in facts if stamp == _stamp(fact, revoked)}
        return valid, [element for element, _, _ in facts if element not in valid], revoked

    def _read(self) -> Policy:
        roles: dict[str, set[Rule]] = defaultdict(set)
        users: dict[str, set[str]] = defaultdict(set)
        login_roles: dict[str, set[Rule]] = defaultdict(set)
        tokens, blocked = [], []
        for kind, name, *rest in self._stored()[0].values():
            if kind in ("role", "rule"):
                roles[name].update([Rule(*rest)] if rest else ())
            elif kind in ("user", "grant"):
                users[name].update(rest)
            elif kind == "login-rule":
                login_roles[name].add(Rule(*rest))
            elif kind == "block":
                blocked.append(name)
            else:
                tokens.append(Token(name, *rest))
        enabled = self._node.bucket(POLICY_BUCKET).flag("enabled").value
        return Policy(enabled, roles, users, tokens, login_roles, blocked)

    def _change(self, add: Sequence[Fact] = (), revoke: Sequence[Fact] = ()) -> None:
        """Add or revoke facts atomically, and delete the cancelled ones and tokens that expired long ago."""
        bucket = self._node.bucket(POLICY_BUCKET)
        valid, cancelled, revoked = self._stored()
        oldest = time.time() - EXPIRED_KEPT
        for element, fact in list(valid.items()):
            if fact[0] == "token" and 0 < Token(*fact[1:]).expires < oldest:
                cancelled.append(element)
                del valid[element]
        if add and len(valid) + len(add) > FACTS_MAX:
            raise Misuse(
                f"The cluster has {len(valid):,} users, roles, rules, grants and tokens; the limit is {FACTS_MAX:,}.",
                hint="Revoke unused or expired tokens.",
            )
        cancelled += [element for element, fact in valid.items() if any(each in revoke for each in subjects_of(fact))]
        with bucket.batch(sync=True):
            for element in cancelled:
                bucket.orset("facts").discard(element)
            bucket.orset("facts").update(_encode(fact, _stamp(fact, revoked)) for fact in add)
            bucket.gset("revocations").update(_encode(fact, secrets.token_hex(8)) for fact in revoke)

    # -- changes; all raise Misuse for an unknown name, and the errors of a write

    def set_enabled(self, enabled: bool) -> None:
        """Switch access control on or off. If both happen concurrently, it is on."""
        bucket = self._node.bucket(POLICY_BUCKET)
        with bucket.batch(sync=True):
            if enabled:
                bucket.flag("enabled").enable()
            else:
                bucket.flag("enabled").disable()

    def allow(self, role: str, rules: Sequence[Rule]) -> None:
        """Add rules to a role, creating it if needed."""
        _check_custom(role)
        with self._changing:
            policy, facts = self.policy, list[Fact]()
            is_own = role in policy.roles or not role.startswith(LOGIN)
            if role in policy.login_roles or not is_own:
                for_logins = [rule for rule in rules if rule.action in DATA_ACTIONS]
                if policy.has_end_users and not is_own:
                    for_logins = list(rules)  # so that the other actions are refused
                elif not rules or len(for_logins) < len(rules):
                    is_own = True
                facts += [("login-rule", role, *_checked_for_logins(rule)) for rule in for_logins]
            if is_own:
                facts += [*self._own_role(role), *(("rule", role, *_checked(rule)) for rule in rules)]
            self._change(facts)

    def disallow(self, role: str, rules: Sequence[Rule]) -> None:
        """Remove rules from a role."""
        _check_custom(role)
        with self._changing:
            for rule in rules:
                if rule not in self._role(role):
                    raise Misuse(f"The role {role!r} has no rule {rule}.", hint="See `crdtsync access role list`.")
            kinds = ("rule", "login-rule") if role.startswith(LOGIN) else ("rule",)
            self._change(revoke=[(kind, role, *rule) for kind in kinds for rule in rules])

    def remove_role(self, role: str) -> None:
        """Delete a role and take it from its users."""
        _check_custom(role)
        with self._changing:
            self._role(role)
            self._change(revoke=[("role", role)])

    def grant(self, user: str, roles: Sequence[str]) -> None:
        """Give roles to a user, creating the user if needed."""
        _check_name(user, "A user name")
        with self._changing:
            policy, facts = self.policy, list[Fact]([("user", user)])
            if policy.has_end_users and user.startswith(LOGIN) and user not in policy.users:
                hint = "End users get their roles from their tokens. Choose another name."
                raise Misuse(f"Names that start with {LOGIN!r} are those of end users.", hint=hint)
            for role in roles:
                self._role(role)
                if role in policy.roles:
                    continue
                if policy.has_end_users:
                    hint = f"Create a role whose name does not start with {LOGIN!r}."
                    raise Misuse(f"The role {role!r} is for end users, whose tokens select it.", hint=hint)
                facts += self._own_role(role)
            self._change([*facts, *(("grant", user, role) for role in roles)])

    def revoke(self, user: str, roles: Sequence[str]) -> None:
        """Take roles from a user."""
        with self._changing:
            for role in roles:
                if role not in self._user(user):
                    raise Misuse(f"The user {user!r} does not have the role {role!r}.", hint=_LIST_USERS)
            self._change(revoke=[("grant", user, role) for role in roles])

    def remove_user(self, user: str) -> None:
        """Delete a user with all grants and tokens, and the role "user:NAME", which a namesake must not inherit."""
        with self._changing:
            self._user(user)
            self._change(revoke=[("user", user), ("role", OWN_ROLE + user)])

    def create_token(self, user: str, lifetime: float = 0) -> tuple[str, Token]:
        """Return a new token of a user and its record. It expires after `lifetime` seconds; 0 means never."""
        token_id, now = secrets.token_hex(6), time.time()
        token = f"crdtsync_{token_id}_{secrets.token_hex(32)}"
        record = Token(token_id, user, digest_of(token), int(now), int(now + lifetime) + 1 if lifetime else 0)
        with self._changing:
            self._user(user)
            self._change([("token", *record)])
        return token, record

    def revoke_token(self, token_id: str) -> None:
        """Revoke a token by its id."""
        with self._changing:
            record = self.policy.tokens.get(token_id)
            if record is None:  # the argument is not repeated, since it may be a token given by mistake
                raise Misuse("There is no token with this id.", hint="See `crdtsync access token list`.")
            self._change(revoke=[("token", *record)])

    def block(self, subject: str) -> None:
        """Refuse an end user, whatever their token says. `subject` is its `sub` claim, with or without "login:"."""
        subject = subject.removeprefix(LOGIN)
        if WEB_TOKEN.match(subject):
            raise Misuse("This is a token, not the name of an end user.", hint="Give the token's `sub` claim.")
        keys.check_name(subject, "The subject of an end user", SUBJECT_BYTES)
        with self._changing:
            self._change([("block", subject)])

    def unblock(self, subject: str) -> None:
        """Lift a block. It is deleted and not revoked, so a block that is made concurrently stays."""
        subject = subject.removeprefix(LOGIN)
        with self._changing:
            elements = [element for element, fact in self._stored()[0].items() if fact == ("block", subject)]
            if not elements:
                raise Misuse("No end user with this subject is blocked.", hint=_LIST_USERS)
            bucket = self._node.bucket(POLICY_BUCKET)
            with bucket.batch(sync=True):
                for element in elements:
                    bucket.orset("facts").discard(element)

    def _own_role(self, role: str) -> list[Fact]:
        """Return the facts that make a role one of the cluster's own users, with the rules that it has so far."""
        policy = self.policy
        copied = () if role in policy.roles else policy.login_roles.get(role, ())
        return [("role", role), *(("rule", role, *rule) for rule in copied)]

    def _role(self, role: str) -> tuple[Rule, ...]:
        roles = self.policy.all_roles
        if role not in roles:
            raise Misuse(f"There is no role {role[:NAME_BYTES]!r}.", hint=f"Roles: {', '.join(roles)}.")
        return roles[role]

    def _user(self, user: str) -> tuple[str, ...]:
        users = self.policy.users
        if user not in users:
            raise Misuse(f"There is no user {user[:NAME_BYTES]!r}.", hint=_LIST_USERS)
        return users[user]


_LIST_USERS = "See `crdtsync access user list`."


def _stamp(fact: Fact, revoked: Counter[Fact]) -> int:
    return sum(revoked[subject] for subject in subjects_of(fact))


def _check_name(name: str, what: str, most: int = NAME_BYTES) -> None:
    keys.check_name(name, what, most)
    if name.startswith("("):  # as do the names of ANONYMOUS and LOCAL
        raise Misuse(f"{what} cannot start with '('.")


def _check_custom(role: str) -> None:
    _check_name(role, "A role name", len(OWN_ROLE) + NAME_BYTES)
    if role in BUILT_IN_ROLES:
        raise Misuse(f"The role {role!r} is built in and cannot be changed.", hint="Create a role with another name.")


def _checked_for_logins(rule: Rule) -> Rule:
    for pattern in (rule.bucket, rule.prefix):
        keys.check_prefix(pattern)
    _checked(Rule(rule.action, example_of(rule.bucket), example_of(rule.prefix)))
    if rule.action not in DATA_ACTIONS:
        hint = "Give it to one of the cluster's own users: `crdtsync access user add`."
        raise Misuse(f"End users can only read and write; their roles cannot have {rule.action}.", hint=hint)
    check_patterns(rule.bucket, rule.prefix)
    return rule


def _checked(rule: Rule) -> Rule:
    if rule.action not in ACTIONS:
        raise Misuse(f"There is no action {rule.action[:64]!r}.", hint=f"Actions: {', '.join(ACTIONS)}.")
    if rule.action not in DATA_ACTIONS and (rule.bucket or rule.prefix):
        raise Misuse(f"The action {rule.action} applies to the whole cluster; it takes no bucket or prefix.")
    keys.check_prefix(rule.prefix)
    if rule.bucket and keys.check_bucket(rule.bucket) in RESERVED_BUCKETS:
        raise Misuse(f"The bucket {rule.bucket!r} is reserved.", hint="Use the action audit.read or access.manage.")
    if is_hub_state(rule.bucket, rule.prefix):
        raise Misuse("The hub's state is not ordinary data.", hint="Use the action hub.view or hub.operate.")
    return rule
