"""Reads a database without the hub.  Each database has ids of its own, so a reference is shown by its row's name."""

from collections import Counter

from tests.hub.whole_databases.databases import Postgres

# Only outer joins, so that each row of the first table appears once.
QUERIES = {
    "artist": "SELECT name FROM artist",
    "genre": "SELECT name FROM genre",
    "media_type": "SELECT name FROM media_type",
    "playlist": "SELECT name FROM playlist",
    "album": "SELECT title, name FROM album LEFT JOIN artist USING (artist_id)",
    "track": "SELECT name, title, composer, milliseconds, unit_price FROM track LEFT JOIN album USING (album_id)",
    "playlist_track": """
        SELECT playlist.name, track.name
        FROM playlist_track LEFT JOIN playlist USING (playlist_id) LEFT JOIN track USING (track_id)""",
    "employee": """
        SELECT employee.email, employee.hire_date, chief.email
        FROM employee LEFT JOIN employee chief ON chief.employee_id = employee.reports_to""",
    "customer": "SELECT email, last_name, phone, city FROM customer",
    "invoice": "SELECT billing_address, email, total FROM invoice LEFT JOIN customer USING (customer_id)",
    "invoice_line": """
        SELECT billing_address, name, quantity
        FROM invoice_line LEFT JOIN invoice USING (invoice_id) LEFT JOIN track USING (track_id)""",
    "visit": "SELECT token, channel, pages FROM visit",
}


def contents_of(database):
    """By table, its rows.  A table that does not exist yet is empty."""
    return {table: Counter(database.rows(query) or ()) for table, query in QUERIES.items()}


def everything_in(database):
    """All tables with their rows, and whatever else a hub leaves in a database."""
    is_postgres = isinstance(database, Postgres)
    schema = "current_schema()" if is_postgres else "database()"
    tables = database.run(f"SELECT table_name FROM information_schema.tables WHERE table_schema = {schema}")
    found = {table: Counter(map(repr, database.run(f'SELECT * FROM "{table}"'))) for (table,) in tables}
    if is_postgres:
        found["slots"] = database.run("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()")
        found["publications"] = database.run("SELECT * FROM pg_publication_tables ORDER BY 1, 2, 3")
    return found
