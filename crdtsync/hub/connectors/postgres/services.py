"""How a server's settings are changed.  Managed services allow no ALTER SYSTEM, and each has a role of its own."""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.hub.connectors.postgres.database import Database


class Service(NamedTuple):
    place: str = ""  # where its settings are; empty for a server that takes ALTER SYSTEM
    logical: tuple[str, str] = ("wal_level", "logical")  # the setting that turns logical decoding on
    grant: str = "ALTER ROLE {user} REPLICATION;"

    def change(self, name: str, value: object, then: str) -> str:
        """Advice.  `then` is "Restart" or "Reload"."""
        if not self.place:
            return f"{then} the server after you run: ALTER SYSTEM SET {name} = {value};"
        return f"Set {name} = {value} in {self.place}" + (", and restart the server." if then == "Restart" else ".")


BY_ROLE = {
    "rds_superuser": Service(
        "the parameter group (for Aurora, the cluster's)",
        ("rds.logical_replication", "1"),
        "GRANT rds_replication TO {user};",
    ),
    "cloudsqlsuperuser": Service("the instance's database flags", ("cloudsql.logical_decoding", "on")),
    "azure_pg_admin": Service("the server parameters"),
}


def service_of(db: Database) -> Service:
    role = db.one("SELECT min(rolname::text) FROM pg_roles WHERE rolname = ANY (%s)", list(BY_ROLE))
    return BY_ROLE.get(role, Service())
