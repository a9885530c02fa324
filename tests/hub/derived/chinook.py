"""Entities that an analyst might write on Chinook, random changes of its tables, and SQLite's own answers."""

import gzip
from decimal import Decimal

from tests.hub.derived.queries import key_of
from tests.hub.servers import sample

# By name: the key, and a query that SQLite runs as it is.
ENTITIES = {
    "sales_total": (
        ["id"],
        """select 'all' as id, count(*) as invoices, sum(Total) as revenue, avg(Total) as mean, min(Total) as least,
               max(Total) as most, count(distinct CustomerId) as customers,
               count(*) filter (where BillingCountry = 'USA') as domestic from Invoice""",
    ),
    "rock_total": (
        ["id"],
        """select 'rock' as id, sum(l.UnitPrice * l.Quantity) as revenue, avg(t.Milliseconds) as mean_length
           from InvoiceLine l join Track t on t.TrackId = l.TrackId where t.GenreId = 1""",
    ),
    "figures": (
        ["id"],
        """select 1 as id, (select count(*) from Customer) as customers, (select max(Milliseconds) from Track) as most,
               exists (select * from Invoice where Total > 24) as has_large""",
    ),
    "country_share": (
        ["country"],
        """select BillingCountry as country, sum(Total) * 100.0 / (select sum(Total) from Invoice) as percent
           from Invoice group by BillingCountry""",
    ),
    "large_invoice": (
        ["InvoiceId"],
        "select InvoiceId, Total from invoice where total > 2 * (select avg(Total) from Invoice)",
    ),
    "customer_value": (
        ["CustomerId"],
        """select c.CustomerId, c.LastName, coalesce(s.spent, 0) as spent, s.invoices from Customer c
           left join (select CustomerId, sum(Total) as spent, count(*) as invoices from Invoice group by CustomerId) s
               on s.CustomerId = c.CustomerId""",
    ),
    "artist_catalogue": (
        ["artist"],
        """with per_album as (select AlbumId, count(*) as tracks from Track group by AlbumId)
           select r.ArtistId as artist, r.Name, count(*) as albums, max(tracks) as longest
           from Album a join per_album p on p.AlbumId = a.AlbumId join Artist r on r.ArtistId = a.ArtistId
           group by r.ArtistId""",
    ),
    "loyalty": (
        ["invoices"],
        """select invoices, count(*) as customers
           from (select count(*) as invoices from Invoice group by CustomerId) group by invoices""",
    ),
    "unsold_track": (
        ["TrackId"],
        "select TrackId, Name from Track where TrackId not in (select TrackId from InvoiceLine) and GenreId = 2",
    ),
    "unused_genre": (  # a track without a genre empties it
        ["GenreId"],
        "select GenreId, Name from Genre where GenreId not in (select GenreId from Track where Milliseconds > 400000)",
    ),
    "staff_role": (
        ["EmployeeId"],
        """select EmployeeId, EmployeeId in (select ReportsTo from Employee) as manages,
               ReportsTo not in (select SupportRepId from Customer where Country = 'Chile') as elsewhere
           from Employee""",
    ),
    "regular": (
        ["CustomerId"],
        """select CustomerId, Country from Customer
           where CustomerId in (select CustomerId from Invoice group by CustomerId having sum(Total) > 40)""",
    ),
    "running_total": (
        ["InvoiceId"],
        """select InvoiceId, sum(Total) over own as so_far, lag(Total) over own as previous from Invoice
           window own as (partition by CustomerId order by InvoiceDate, InvoiceId)""",
    ),
    "longest_track": (
        ["GenreId", "place"],
        """select * from (
               select GenreId, Name, row_number() over (partition by GenreId order by Milliseconds desc, TrackId)
               as place from Track where GenreId is not null
           ) where place <= 3""",
    ),
    "customer_rank": (
        ["CustomerId"],
        """select c.CustomerId, rank() over (partition by c.Country order by count(*) desc) as place
           from Invoice i join Customer c on c.CustomerId = i.CustomerId group by c.CustomerId""",
    ),
    "yearly_growth": (
        ["country", "year"],
        """select BillingCountry as country, strftime('%Y', InvoiceDate) as year,
               sum(Total) - lag(sum(Total)) over (partition by BillingCountry order by strftime('%Y', InvoiceDate))
               as up from Invoice group by 1, 2""",
    ),
    "genre_sales": (
        ["genre"],
        """select coalesce(g.Name, 'none') as genre, sum(l.UnitPrice * l.Quantity) as revenue,
               count(distinct l.InvoiceId) as invoices
           from InvoiceLine l join Track t on t.TrackId = l.TrackId left join Genre g on g.GenreId = t.GenreId
           group by 1""",
    ),
    "rep_sales": (
        ["rep"],
        """select e.EmployeeId as rep, sum(i.Total) as revenue,
               (select count(*) from Customer own where own.SupportRepId = e.EmployeeId) as customers
           from Invoice i join Customer c on c.CustomerId = i.CustomerId
           join Employee e on e.EmployeeId = c.SupportRepId
           group by e.EmployeeId""",
    ),
    "album_page": (
        ["album"],
        "select a.AlbumId as album, a.Title, r.Name from Artist r join Album a on a.ArtistId = r.ArtistId",
    ),
    "playlist_size": (
        ["PlaylistId"],
        """select p.PlaylistId, p.Name, count(x.TrackId) as tracks
           from Playlist p left join PlaylistTrack x on x.PlaylistId = p.PlaylistId group by p.PlaylistId""",
    ),
}
# By table, the columns that change, each with the values that it may get.
CHANGES = {
    "Invoice": {
        "CustomerId": range(1, 62),
        "Total": [0.99, 5.94, 13.86, 25.5, 99.01],
        "BillingCountry": ["USA", "Chile", "Peru"],
        "InvoiceDate": ["2021-05-01 00:00:00", "2026-01-01 00:00:00"],
    },
    "InvoiceLine": {"TrackId": range(1, 130), "Quantity": range(1, 4), "InvoiceId": range(1, 400)},
    "Track": {"GenreId": [None, 1, 2, 2, 5, 25], "Milliseconds": [1000, 500_000, 9_000_000], "AlbumId": range(1, 20)},
    "Customer": {"Country": ["USA", "Chile", "Peru"], "SupportRepId": [None, 1, 2, 3, 4]},
    "Employee": {"ReportsTo": [None, 1, 2, 3]},
    "Genre": {"Name": ["Rock", "Polka"]},
    "Album": {"ArtistId": range(1, 9), "Title": ["Live", "Hits"]},
    "Artist": {"Name": ["Duo", "Trio"]},
    "PlaylistTrack": {"PlaylistId": range(1, 19), "TrackId": range(1, 50)},
}


def script():
    return gzip.decompress(sample("chinook/sqlite.sql.gz").read_bytes()).decode("utf-8-sig")


def change_at_random(database, chance):
    """Insert, update or delete a row. References may dangle. Returns the table."""
    table = chance.choice(list(CHANGES))
    rows = [number for (number,) in database.execute(f"select rowid from {table} order by 1 limit 130")]
    row, kind, column = chance.choice(rows), chance.random(), chance.choice(list(CHANGES[table]))
    if kind < 0.2 and len(rows) > 4:
        database.execute(f"delete from {table} where rowid = ?", [row])
        return table
    if kind < 0.5 and table == "PlaylistTrack":
        values = [chance.choice(each) for each in CHANGES[table].values()]
        database.execute("insert or ignore into PlaylistTrack values (?, ?)", values)
        return table
    if kind < 0.5:
        names = ", ".join(name for _, name, *_, is_key in database.execute(f"pragma table_info({table})") if not is_key)
        row = database.execute(
            f"insert into {table} ({names}) select {names} from {table} where rowid = ?", [row]
        ).lastrowid
    database.execute(
        f"update or ignore {table} set {column} = ? where rowid = ?", [chance.choice(CHANGES[table][column]), row]
    )
    return table


def comparable(row):
    """SQLite has floats where the hub has decimals, and a record leaves out what is null."""
    numbers = {name: round(float(value) + 1e-8, 5) for name, value in row.items() if isinstance(value, float | Decimal)}
    return {name: value for name, value in row.items() if value is not None} | numbers


def answer(database, key, sql):
    cursor = database.execute(sql)
    rows = [dict(zip((each[0] for each in cursor.description), row, strict=True)) for row in cursor]
    keyed = {key_of(row, key): comparable(row) for row in rows}
    assert len(keyed) == len(rows)
    return keyed
