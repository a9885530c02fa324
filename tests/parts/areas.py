"""The areas of the tests.  A file belongs to the area with the longest path that contains it."""

from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
ALONE = "tests/storage/test_lack_of_memory.py"  # makes allocations fail, so it needs a process without other threads
OTHER_BUILDS = ("sanitized",)  # parts that repeat tests on another build.  The Makefile has a rule for each


class Area(NamedTuple):
    paths: list[str]
    servers: str = ""  # those that its long tests need beside the usual ones, as `.ci/servers` names them


def under(folder, names):
    return [f"{folder}/{name}" for name in names.split()]


AREAS = {
    "node": Area(["tests"]),
    "storage": Area(under("tests", "backup clocks datatypes kernels membership rows storage")),
    "replication": Area(under("tests", "devtools/sim replication security system/model transport")),
    "interfaces": Area(
        under("tests", "access browser cli client daemon deploy django doctor redis service sharing web"),
        servers="django-tests kubernetes redis-clients",
    ),
    "system": Area(under("tests", "system"), servers="namespaces"),
    "tools": Area(under("tests", "devtools"), servers="bucardo debezium pgloader valgrind"),
    "hub": Area(["tests/hub"], servers="kubernetes minio mysql"),
    "connectors": Area(
        ["tests/hub/connectors"], servers="arcadedb debezium flink mariadb11 minio mysql mysql9 postgis spark"
    ),
    "databases": Area(
        under(
            "tests/hub",
            "continuity exact_schemas existing_rows ids kinds leaving site_schemas triggers whole_databases",
        ),
        servers="mariadb11 mysql mysql9 oscar postgis",
    ),
    "mistakes": Area(under("tests/hub", "careless gate identity kept losses plan"), servers="mariadb11 mysql mysql9"),
    "applications": Area(
        ["tests/hub/applications"],
        servers="bugsink drf gitea ledger mediawiki mlflow oscar pocketbase sql-ledger tryton wagtail wordpress",
    ),
    "platforms": Area(["tests/platforms"], servers="platforms"),
    "cases": Area(["tests/hub/cases"]),
    "randomised": Area(["tests/hub/randomised"], servers="mysql"),
    "hub-simulator": Area(["tests/devtools/hub_sim"]),
}


def arguments_for(area):
    """Return the arguments with which pytest collects an area's tests and no others."""
    own = AREAS[area].paths
    others = [ALONE, *(path for name, other in AREAS.items() if name != area for path in other.paths)]
    inside = [path for path in others if any(Path(path).is_relative_to(folder) for folder in own)]
    return [*own, *(f"--ignore={path}" for path in inside)]
