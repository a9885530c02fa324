"""Pagila and Sakila are left as they were, also by a hub that release 0.4 has set up.  The tables are nearly empty."""

import gzip
import re
import subprocess
from contextlib import ExitStack

import pytest

from crdtsync.hub.config.editor import FileEditor
from tests.cli.running import call
from tests.hub import test_upgrade_from_release as releases
from tests.hub.helpers import until
from tests.hub.kinds import test_samples as samples
from tests.hub.leaving.removing import remove, schema, staying
from tests.hub.servers import sample
from tests.hub.test_upgrade_from_release import NEW, PATIENCE, Member
from tests.hub.triggers.shops import STOCK, in_all, lower_stock, sell, settle, shops

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

NEW_FILM = "INSERT INTO film (title, language_id) SELECT 'Cats', min(language_id) FROM language"
SAMPLES = pytest.mark.parametrize("kind", ["postgres", "mariadb"])


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return releases.unpacked("0.4.0", tmp_path_factory)


@pytest.fixture
def sample_and_copy(database, request, monkeypatch, kind):
    monkeypatch.setattr(
        samples, "script_of", lambda name: gzip.decompress(sample(f"{name}/schema.sql.gz").read_bytes()).decode()
    )
    source, copy = database(kind), database(kind)
    if kind == "postgres":
        samples.load_pagila(source, request.getfixturevalue("postgres_server"))
    else:
        samples.load_sakila(source)
    source.run("INSERT INTO language (name) VALUES ('English')")
    return source, copy


def trade(source, copy):
    """Returns once each has got a film of the other's, and the copy has all triggers."""
    until(lambda: copy.rows("SELECT count(*) FROM language") == [(1,)], PATIENCE)
    until(lambda: len(copy.definitions()) == len(source.definitions()), PATIENCE)
    for each in (source, copy):
        each.run(NEW_FILM)
    until(lambda: all(each.run("SELECT count(*) FROM film") == [(2,)] for each in (source, copy)), PATIENCE)


def goes_on_alone(database):
    """A new film gets the highest id, and Sakila's trigger gives it its text."""
    assert "crdtsync" not in str(schema(database))
    ((films, highest),) = database.run("SELECT count(*), max(film_id) FROM film")
    database.run(NEW_FILM)
    assert films == 3 and database.run(f"SELECT count(*) FROM film WHERE film_id > {highest}") == [(1,)]
    return database.rows(f"SELECT count(*) FROM film_text WHERE film_id > {highest}") in (None, [(1,)])


@SAMPLES
def test_a_sample_is_left_as_it_was(sample_and_copy, write_file, start):
    source, copy = sample_and_copy
    before = schema(source)
    write_file(source, copy)
    running = start()
    trade(source, copy)
    copy.run(NEW_FILM)
    assert not staying(remove(running))
    assert schema(source) == before
    assert goes_on_alone(source) and goes_on_alone(copy)


def set_up(release, file, source, copy):
    init = releases.invocation(release, "hub", "init", file, "--from", source.url, "--to", copy.url, "--two-way")
    subprocess.run(**init, check=True, capture_output=True)


@SAMPLES
def test_what_the_release_did_not_record_is_named(sample_and_copy, release, tmp_path):
    source, copy = sample_and_copy
    before, member = schema(source), Member(tmp_path, "a", tmp_path / "hub.toml")
    set_up(release, member.file, source, copy)
    with ExitStack() as stack:
        stack.callback(member.kill)
        member.start(release)
        trade(source, copy)
        member.stop()
    copy.run(NEW_FILM)
    done = call("hub", "remove", str(member.file), "--node", str(tmp_path / "a"), "--yes")
    assert done.code == 0, done
    for line in set(schema(source)) ^ set(before):
        if "REPLICA IDENTITY" in line:
            assert f"the replica identity of {line.split()[3]}" in done.out
        elif line:
            assert "did not record how its CREATE TRIGGER was spelled" in done.out, line
            assert "TRIGGER" in line or "FOR EACH ROW" in line or "character_set" in line
    assert goes_on_alone(source) and goes_on_alone(copy)


@pytest.mark.parametrize("version", ["0.4.0", "0.5.0"])  # the first stores no inventory, and the second does
def test_an_upgraded_hub_and_its_new_standby_know_what_to_remove(database, version, tmp_path, tmp_path_factory):
    release = releases.unpacked(version, tmp_path_factory)
    office, branch = shops(database, "postgres", "sqlite")
    office.run("CREATE TABLE note (code text PRIMARY KEY)")
    lower_stock(office, branch)
    before, file = schema(office), tmp_path / "hub.toml"
    set_up(release, file, office, branch)
    two_nodes = re.sub(r"(?m)^\[systems\..*\]$", r"\g<0>\nquorum = false", file.read_text())
    file.write_text(f'hub.failover_after = "3s"\n{two_nodes}')
    a = Member(tmp_path, "a", file)
    b = Member(tmp_path, "b", file, join=a)

    def goes_on(member, stock):
        until(lambda: member.status()["state"] == "healthy", PATIENCE)
        sell(branch, 8)
        assert in_all(STOCK, office, branch) == [(stock,)] and not member.status()["open_conflicts"]

    with ExitStack() as stack:
        for member in (a, b):
            stack.callback(member.kill)
        a.start(release)
        until(lambda: branch.rows(STOCK), PATIENCE)
        settle(office, branch)
        a.stop()
        a.start(NEW)
        b.start(NEW)
        goes_on(b, 92)
        a.stop()
        goes_on(b, 84)
        a.start(NEW)
        (editor := FileEditor(file)).remove_entity("note")
        editor.save()
        a.run(NEW, "reload")
        until(lambda: "publication crdtsync_" in " ".join(a.status()["warnings"]), PATIENCE)
        done = call("hub", "remove", str(file), "--node", b.serve, "--yes")
        assert done.code == 0, done
        assert schema(office) == before and "was removed" in a.status()["problems"][0]
    assert "Traceback" not in a.log.read_text() + b.log.read_text()
