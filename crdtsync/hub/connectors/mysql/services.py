"""Hosted services, which let nobody change a setting of the server with SQL."""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.hub.connectors.mysql.database import DENIED, Database, Ignoring

SIGNS = "SHOW GLOBAL VARIABLES WHERE variable_name IN ('aurora_version', 'basedir', 'version', 'aad_auth_only')"
AMAZON_RETENTION = "binlog retention hours"
PROCEDURE_DENIED = 1370  # an error number


class Service(NamedTuple):
    place: str  # of its settings
    logging: str  # how its binary log is turned on
    is_amazon: bool = False


AURORA = Service(
    "the cluster's parameter group", "Set binlog_format = ROW in the cluster's parameter group, and reboot it.", True
)
RDS = Service("the instance's parameter group", "Turn on automated backups for the instance.", True)
CLOUD_SQL = Service("the instance's database flags", "Turn on point-in-time recovery for the instance.")
AZURE = Service("the server parameters", "Set log_bin = ON in the server parameters.")


def service_of(db: Database) -> Service | None:
    found, host = dict(db.texts(SIGNS)), db.address.host
    if "aurora_version" in found:
        return AURORA
    if found["basedir"].startswith("/rdsdbbin/"):
        return RDS
    if "-google" in found["version"]:
        return CLOUD_SQL
    is_azure = "aad_auth_only" in found or "-azure" in found["version"] or host.endswith(".database.azure.com")
    return AZURE if is_azure else None


def how_to_set(db: Database, *settings: tuple[str, str | int], is_ordered: bool = True) -> str:
    """Advice that ends with the SQL, unless the server is known to refuse that."""
    listed = (", then " if is_ordered else " and ").join(f"{name} = {value}" for name, value in settings)
    if (service := service_of(db)) is not None:
        return f"In {service.place}, set {listed}."
    scope = "GLOBAL" if db.server.is_mariadb else "PERSIST"
    statements = " ".join(f"SET {scope} {name} = {value!r};" for name, value in settings)
    keep = f"Put {listed} under [mysqld] in the server's option file. " if db.server.is_mariadb else ""
    final = ", ".join(f"{name} = {value}" for name, value in dict(settings).items())
    hosted = f"On a hosted service, set {final} in the server's parameters. Elsewhere it takes an administrator."
    return f"{hosted} {keep}Run: {statements}"


def amazon_retention(db: Database) -> int | None:
    """The hours for which Amazon keeps the log, whatever the server's own setting says.  None if it is not told."""
    with Ignoring(*DENIED, PROCEDURE_DENIED):
        rows = db.texts("CALL mysql.rds_show_configuration")
        return next((int(hours or 0) for name, hours, *_ in rows if name == AMAZON_RETENTION), None)
    return None
