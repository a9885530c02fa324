"""Holds generated ids to two rules: a row keeps its id, and databases whose ids were equal keep equal ids."""

from tests.hub.randomised.setups import POSTGRES


class Ids:
    """`equal` has the sites in which every row must have the id that it has in the source."""

    def __init__(self, sites, writers, *, are_interleaved):
        self._are_interleaved = are_interleaved
        self._source, self.equal, self._are_local = sites[0], set(sites), False
        self._first_seen = {}  # by site, first name of the table, and tag
        self.note_writers(writers)

    def note_writers(self, writers):
        """Only PostgreSQL has ranges.  Once another kind is one of several writers, ids are local for good.

        Interleaved ids are always equal.
        """
        if not self._are_interleaved and len(writers) > 1 and any(site.kind != POSTGRES for site in writers):
            self._are_local = True
            self.equal = {site for site in self.equal if site.kind == self._source.kind == POSTGRES}

    def note_new_site(self, site):
        if not self._are_local:
            self.equal.add(site)

    def note_restore(self, sites, schema):
        """A row that one of the sites lacks now may get another id when the hub brings it back."""
        for site in sites:
            present = {(site, table.name, row["tag"]) for table in schema.values() for row in site.read(table, ["tag"])}
            self._first_seen = {key: id for key, id in self._first_seen.items() if key[0] is not site or key in present}

    def changes(self, site, schema, found):
        """Yield a sentence for each row whose id differs from an earlier call.  `found` is a result of `rows.read`."""
        for table in schema.values():
            for row in found[table.name] if table.has_generated_key else ():
                if row["id"] is None:  # a migration has added the column, and its values are on their way
                    continue
                first = self._first_seen.setdefault((site, [*table.former_names, table.name][0], row["tag"]), row["id"])
                if first != row["id"]:
                    yield f"in {table.name}, the id of {row['tag']} has changed from {first} to {row['id']}"
