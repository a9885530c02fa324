"""Reads the rights on the objects of a database, and writes the statements that change them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from crdtsync.hub.connectors.postgres.schema.queries import FIRST_USER_OID, resource_name
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.kit.rights import EVERYBODY, Access, Grant, Role, Roles

GRANTEE = f"CASE grantee WHEN 0 THEN '{EVERYBODY}' ELSE pg_get_userbyid(grantee)::text END"
WORDS = {"r": "TABLE", "S": "SEQUENCE", "f": "ROUTINE", "n": "SCHEMA"}  # by the kinds of pg_default_acl

# Rows of (kind, role, privilege): all that a new object of the hub's may get, in any schema.
DEFAULTS = f"""
    SELECT defaclobjtype::text, {GRANTEE}, privilege_type FROM pg_default_acl, aclexplode(defaclacl)
    WHERE pg_get_userbyid(defaclrole) = current_user AND grantee != defaclrole
    UNION SELECT 'f', '{EVERYBODY}', 'EXECUTE'"""

ROLES = """
    SELECT json_object_agg(rolname, json_build_array(rolname || ARRAY(
        SELECT DISTINCT pg_get_userbyid(roleid) FROM pg_auth_members WHERE pg_has_role(r.oid, roleid, 'MEMBER')
    ), rolsuper, rolbypassrls)) FROM pg_roles r WHERE rolname !~ '^pg_'"""

# `whole` is the table that a relation is, or of which it is a partition or a sequence.
OBJECTS = """
    SELECT tableoid, oid, CASE relkind WHEN 'S' THEN 'S' ELSE 'r' END AS kind, relnamespace AS namespace,
        relowner AS owner, relacl AS acl, relrowsecurity AS hides_rows,
        CASE WHEN relkind IN ('r', 'p') THEN coalesce(pg_partition_root(oid), oid)::oid WHEN relkind = 'S' THEN (
            SELECT min(refobjid) FROM pg_depend
            WHERE (classid, objid, refclassid) = (c.tableoid, c.oid, c.tableoid)) END AS whole
    FROM pg_class c WHERE relkind IN ('r', 'p', 'v', 'm', 'S') AND relpersistence != 't'
    UNION ALL SELECT tableoid, oid, 'f', pronamespace, proowner, coalesce(proacl, acldefault('f', proowner)), false,
        NULL FROM pg_proc
    UNION ALL SELECT tableoid, oid, 'n', 0, nspowner, nspacl, false, NULL FROM pg_namespace WHERE nspname !~ '^pg_'"""


class _Row(msgspec.Struct, array_like=True):
    kind: str
    identity: str | None  # None if it has just been dropped
    table: str | None
    is_table: bool | None
    owner: str
    is_own: bool
    hides_rows: bool
    grants: list[tuple[str, str, bool]]
    defaults: frozenset[Grant]
    entrants: frozenset[str] | None


def query(*, only_shared: bool = False) -> str:
    """Return a query of one value, for `decoded`.  Every database has a schema `public` of its own, open to all."""
    return f"""
        SELECT json_build_array(({ROLES}), coalesce(json_object_agg(concat_ws('/', x.tableoid, x.oid), json_build_array(
            kind, (pg_identify_object(x.tableoid, x.oid, 0)).identity,
            (SELECT {resource_name("t")} FROM pg_class t WHERE t.oid = whole), whole = x.oid,
            pg_get_userbyid(owner), pg_get_userbyid(owner) = current_user, hides_rows,
            ARRAY(SELECT json_build_array({GRANTEE}, privilege_type, is_grantable)
                FROM aclexplode(nullif(acl, '{{}}')) WHERE grantee != owner),
            ARRAY(SELECT json_build_array({GRANTEE}, privilege_type) FROM pg_default_acl, aclexplode(defaclacl)
                WHERE (defaclrole, defaclobjtype::text) = (owner, kind) AND defaclnamespace IN (0, namespace)
                    AND grantee != owner),
            (SELECT ARRAY(SELECT {GRANTEE} FROM aclexplode(nspacl) WHERE privilege_type = 'USAGE')
                FROM pg_namespace n WHERE n.oid = namespace AND nspname = 'public' AND (kind != 'f' OR (
                    SELECT prosecdef FROM pg_proc p WHERE p.oid = x.oid)))
        )), '{{}}'))::text
        FROM ({OBJECTS}) x
        WHERE x.oid >= {FIRST_USER_OID} AND (acl IS NOT NULL OR {not only_shared}) AND NOT EXISTS (
            SELECT FROM pg_depend WHERE (classid, objid, deptype) = (x.tableoid, x.oid, 'e'))"""


def decoded(text: str) -> dict[str, Access]:
    """Return the rights on each object, by its address."""
    roles, rows = msgspec.json.decode(text.encode(errors="replace"), type=tuple[dict[str, Role], dict[str, _Row]])
    roles[EVERYBODY] = Role(frozenset(), is_superuser=False, sees_all_rows=False)
    shared = Roles({name: role._replace(groups=role.groups | {EVERYBODY}) for name, role in roles.items()})
    return {address: _access(row, shared) for address, row in rows.items() if row.identity}


def _access(row: _Row, roles: Roles) -> Access:
    return Access(
        f"{WORDS[row.kind]} {row.identity}",
        row.table or "",
        bool(row.is_table),
        row.owner,
        row.is_own,
        row.hides_rows,
        frozenset(Grant(role, privilege) for role, privilege, _ in row.grants),
        frozenset(Grant(role, privilege) for role, privilege, is_grantable in row.grants if is_grantable),
        row.defaults,
        row.entrants,
        roles,
    )


def closing(model: Access, defaults: Iterable[tuple[str, str, str]]) -> Iterator[str]:
    """Yield the statements that take from a new object those of the `DEFAULTS` that its model denies."""
    word = model.name.partition(" ")[0]
    grants = (Grant(role, privilege) for kind, role, privilege in defaults if WORDS.get(kind) == word)
    return revoking(model.name, filter(model.denies, grants))


def revoking(name: str, grants: Iterable[Grant]) -> Iterator[str]:
    for role, privilege in grants:
        yield f"REVOKE {privilege} ON {name} FROM {quote(role)} CASCADE"


def granting(name: str, grants: Iterable[Grant], grantable: frozenset[Grant] = frozenset()) -> Iterator[str]:
    for grant in grants:
        yield f"GRANT {grant.privilege} ON {name} TO {quote(grant.role)}{' WITH GRANT OPTION' * (grant in grantable)}"
