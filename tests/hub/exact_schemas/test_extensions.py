"""Exact copies of databases whose extensions bring tables, on PostgreSQL 18 with the real PostGIS."""

import pytest

from tests.hub.exact_schemas.dumps import await_same_schema
from tests.hub.exact_schemas.test_first_copy import warnings_of
from tests.hub.helpers import until
from tests.hub.whole_databases.copying import is_in_step
from tests.hub.whole_databases.databases import has, init, status_of

pytestmark = pytest.mark.long

OWN_SYSTEM = "INSERT INTO spatial_ref_sys VALUES ({}, 'us', 1, NULL, '+proj=longlat +ellps=bessel +no_defs')"
MAP = """
    CREATE TABLE shop (
        id serial PRIMARY KEY, place geometry(Point, 4326) NOT NULL, area geography(Polygon), route geometry,
        gates geometry[], surveyed geography(Point, 900001), srid int REFERENCES spatial_ref_sys,
        on_the_web geometry GENERATED ALWAYS AS (ST_Transform(place, 3857)) STORED, CHECK (ST_IsValid(route)));
    CREATE INDEX near ON shop USING gist (place);
    CREATE TABLE ping (place geometry);
    CREATE VIEW positions AS SELECT id, ST_AsText(place) AS place FROM shop;
    INSERT INTO shop (place, area, route, gates, surveyed, srid) VALUES (
        'POINT(13.4 52.5)', 'POLYGON((0 0, 1 0, 1 1, 0 0))', 'LINESTRING Z (0 0 1, 0.1 1e-20 2)',
        ARRAY['POINT(1 2)', 'POINT EMPTY']::geometry[], 'SRID=900001;POINT(1 2)', 900001);
    INSERT INTO shop (place) SELECT ST_Point(n / 7.0, 1, 4326) FROM generate_series(1, 20) n;
    INSERT INTO ping VALUES ('POINT(1 1)'), ('POINT(1 1)'), ('POINT(2 2)')"""
SHOPS = "SELECT shop::text FROM shop UNION ALL SELECT ping::text FROM ping ORDER BY 1"
OWN_SYSTEMS = "SELECT srid, auth_name FROM spatial_ref_sys WHERE srid BETWEEN 900001 AND 900009 ORDER BY 1"


def test_postgis_is_copied_with_its_types_and_the_users_reference_systems(newest_pair, connect, caplog):
    source, target = (each.as_superuser for each in newest_pair)
    source.run("CREATE EXTENSION postgis", OWN_SYSTEM.format(900001), MAP)
    running = connect(source, target, options=["--two-way"])
    has(target, SHOPS, source.run(SHOPS))
    await_same_schema(source, target)

    target.run(
        "INSERT INTO shop (place) VALUES ('POINT(2.3 48.9)')",
        "UPDATE shop SET route = 'LINESTRING(5 5, 6 6)' WHERE id = 1",
        "DELETE FROM ping WHERE ST_X(place) = 2",
    )
    source.run(
        "UPDATE shop SET place = 'POINT(9.9 53.5)' WHERE id = 1",
        OWN_SYSTEM.format(900002),
        "UPDATE spatial_ref_sys SET auth_name = 'it''s 100%' WHERE srid = 900001",
        "UPDATE shop SET srid = 900002 WHERE id = 2",
    )
    for database in (source, target):
        has(database, "SELECT ST_X(place), ST_NDims(route) FROM shop WHERE id = 1", [(9.9, 2)])
        has(database, "SELECT count(*), count(srid), (SELECT count(*) FROM ping) FROM shop", [(22, 2, 2)])
        has(database, OWN_SYSTEMS, [(900001, "it's 100%"), (900002, "us")])
    assert target.run(SHOPS) == source.run(SHOPS)
    assert is_in_step(running) and status_of(running)["notes"] == []
    assert "cannot be" not in caplog.text


def test_a_role_that_is_no_superuser_is_told_what_the_copy_needs(newest_pair, connect, tmp_path):
    source, target = newest_pair
    source.as_superuser.run(
        "CREATE EXTENSION postgis; CREATE EXTENSION postgis_topology; CREATE EXTENSION citext",
        OWN_SYSTEM.format(900001),
        "SELECT topology.CreateTopology('roads'); DROP SCHEMA roads CASCADE",
    )
    source.run("CREATE TABLE shop (id int PRIMARY KEY, place geometry); INSERT INTO shop VALUES (1, 'POINT(1 2)')")
    said = init(tmp_path, source, target).err
    assert "cannot create the extension postgis," in said and "Have a superuser create it" in said
    assert "citext" not in said and "spatial_ref_sys" not in said
    assert "does not copy the rows of topology, a table of the extension postgis_topology" in said

    target.as_superuser.run("CREATE EXTENSION postgis; CREATE EXTENSION postgis_topology")
    running = connect(source, target, options=["--force"])
    has(target, "SELECT pg_typeof(place)::text, ST_Y(place) FROM shop", [("geometry", 2.0)])
    until(lambda: "The spatial reference system 900001 of postgis cannot be created" in warnings_of(running))
    assert 'list "topology" in `known_tables`' in warnings_of(running)
    assert target.run("SELECT count(*) FROM topology.topology") == [(0,)]
    target.as_superuser.run("GRANT INSERT, UPDATE ON spatial_ref_sys TO PUBLIC")
    has(target, OWN_SYSTEMS, [(900001, "us")])
    until(lambda: "spatial" not in warnings_of(running))


def test_extensions_that_a_migration_adds_follow_in_their_own_schema(newest_pair, connect):
    source, target = (each.as_superuser for each in newest_pair)
    source.run("CREATE TABLE shop (id int PRIMARY KEY); INSERT INTO shop VALUES (1)")
    running = connect(source, target, options=["--two-way"])
    has(target, "SELECT id FROM shop", [(1,)])
    source.run(
        """CREATE SCHEMA gis; CREATE EXTENSION postgis SCHEMA gis; CREATE EXTENSION postgis_raster SCHEMA gis;
        CREATE EXTENSION postgis_topology;
        ALTER TABLE shop ADD place gis.geometry(Point), ADD frame gis.box2d, ADD heights gis.raster;
        UPDATE shop SET place = 'POINT(1 2)', frame = 'BOX(1 2, 3 4)',
            heights = gis.ST_MakeEmptyRaster(2, 2, 0, 0, 1)"""
    )
    has(target, "SELECT shop::text FROM shop", source.run("SELECT shop::text FROM shop"))
    await_same_schema(source, target)
    target.run("UPDATE shop SET place = 'POINT(5 6)'")
    has(source, "SELECT gis.ST_X(place), gis.ST_Width(heights) FROM shop", [(5.0, 2)])
    assert is_in_step(running)
