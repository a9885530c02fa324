"""Chinook in PostgreSQL becomes one OpenSearch document for each album."""

import gzip

import pytest

from crdtsync.hub.operations.status import status
from tests.hub.derived.queries import entity
from tests.hub.helpers import until
from tests.hub.servers import sample
from tests.hub.whole_databases.databases import Postgres

PATIENCE = 120
ALBUMS = """
select a._key as id, a.title, r.name as artist,
       (select json_group_array(name)
        from (select name from track where album_id = a._key order by _key + 0)) as tracks,
       (select coalesce(sum(l.unit_price * l.quantity), 0) from track t join invoice_line l on l.track_id = t._key
        where t.album_id = a._key) as sales
from album a join artist r on r._key = a.artist_id
"""
IN_POSTGRES = """
SELECT album_id::text, title, artist.name,
       ARRAY(SELECT name FROM track WHERE album_id = album.album_id ORDER BY track_id),
       (SELECT coalesce(sum(l.unit_price * l.quantity), 0)::float FROM invoice_line l JOIN track USING (track_id)
        WHERE album_id = album.album_id)
FROM album JOIN artist USING (artist_id)
"""


def hub_file(dsn, url):
    text = (
        f'[systems.store_db]\ntype = "postgres"\ndsn = "{dsn}"\n[systems.search]\ntype = "opensearch"\nurl = "{url}"\n'
    )
    for table in ("artist", "album", "track", "invoice_line"):
        text += f'[entities.{table}]\n[[flows]]\nsystem = "store_db"\nentity = "{table}"\ndirection = "in"\n'
        text += f'resource = "{table}"\nkey = "{table}_id"\n'
    text += entity("album_page", '"id"', ALBUMS)
    return text + '[[flows]]\nsystem = "search"\nentity = "album_page"\ndirection = "out"\nresource = "albums"\n'


@pytest.mark.long
@pytest.mark.timeout(900)
def test_renaming_an_artist_reaches_all_of_the_albums(hub, postgres_dsn, opensearch_server):
    script = gzip.decompress(sample("chinook/postgresql.sql.gz").read_bytes()).decode("utf-8-sig")
    database = Postgres(postgres_dsn)
    database.run(script.partition("\\c chinook_serial;")[2])
    fields = {"title": {"type": "text"}, "tracks": {"type": "text"}, "sales": {"type": "double"}}
    opensearch_server.request("PUT", "albums", {"mappings": {"properties": fields}})

    def documents():
        found = opensearch_server.documents("albums").items()
        return {id: (each["title"], each["artist"], each["tracks"], float(each["sales"])) for id, each in found}

    def agrees():
        expected = {id: tuple(values) for id, *values in database.run(IN_POSTGRES)}
        until(lambda: documents() == expected, PATIENCE)
        return expected

    with hub(hub_file(postgres_dsn, opensearch_server.url)) as running:
        assert len(agrees()) == 347
        database.run("UPDATE artist SET name = 'The Irons' WHERE name = 'Iron Maiden'")
        assert sum(artist == "The Irons" for _, artist, _, _ in agrees().values()) == 21
        database.run(
            "UPDATE track SET album_id = 1 WHERE album_id = 2",
            "DELETE FROM album WHERE album_id = 2",
            "UPDATE invoice_line SET quantity = 3 WHERE invoice_id = 5",
        )
        assert len(agrees()) == 346
        until(lambda: status(running.pipeline.state)["healthy"], PATIENCE)
