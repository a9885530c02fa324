"""Removes what a test's hub has set up, and says what a database has."""

import re
import subprocess
import time
from pathlib import Path
from time import sleep

import crdtsync.hub
from crdtsync.hub.config.editor import FileEditor
from crdtsync.hub.runtime.removal import Removal, Request
from tests.hub.servers import program
from tests.hub.whole_databases.databases import Postgres, SQLite, status_of


def removal(running, **asked):
    return Removal(crdtsync.hub.load(running.config.path), running.pipeline.state, Request(**asked))


def remove(running, *, patience=30, **asked):
    """Returns the outcome, which has to be complete."""
    planned = removal(running, **asked)
    planned.plan()
    outcome = planned.carry_out(patience=patience)
    assert outcome["complete"], outcome
    return outcome


def staying(outcome):
    return {each["object"]: each["reason"] for system in outcome["systems"] for each in system["stays"]}


def edit(running, change):
    """Stop the hub, and call `change` with an editor of its file."""
    running.stop()
    editor = FileEditor(running.config.path)
    change(editor)
    editor.save()


def warnings(running):
    return " ".join(status_of(running)["warnings"])


def allow_pauses():
    """For the rest of a test on the virtual clock.  Queries and plans pause on the machine's, also in threads."""
    time.sleep = sleep


def sql_warnings(running, query):
    allow_pauses()
    return " ".join(running.node.sql(query).warnings)


def schema(database):
    """All of it, as the database's own tool shows it.  MariaDB's next ids are left out, since inserts move them."""
    if isinstance(database, SQLite):
        return database.run("SELECT sql FROM sqlite_master WHERE name != 'sqlite_sequence' ORDER BY name")
    if isinstance(database, Postgres):
        folders = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: -float(path.parent.name))
        command = [program("pg_dump", *folders, advice="apt-get install postgresql"), "--schema-only", database.url]
        slots = database.run("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()")
        return [line for line in _output(command).splitlines() if not re.match(r"\\(un)?restrict", line)] + slots
    user, port, name = re.fullmatch(r"\w+://(\w+)@[^:]+:(\d+)/(\w+)", getattr(database, "admin", database.url)).groups()
    command = [program("mariadb-dump", advice="apt-get install mariadb-client"), "--no-defaults", "--no-data"]
    command += ["--routines", "--skip-comments", "--host=127.0.0.1", f"--port={port}", f"--user={user}", name]
    return re.sub(r" AUTO_INCREMENT=\d+", "", _output(command)).splitlines()


def _output(command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout
