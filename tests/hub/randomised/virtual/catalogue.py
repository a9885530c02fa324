"""Spares the hub most readings of a table's definition, which it repeats every second around a migration."""

from crdtsync.hub.connectors.sqlite import catalogue, objects


def remember_definitions(patch):
    read_objects = objects._table
    patch.setattr(catalogue, "_table", _remembering(catalogue._table))
    patch.setattr(objects, "_table", _remembering(lambda db, name: tuple(read_objects(db, name))))


def _remembering(read):
    """Each commit that changes a file's schema raises its version, and so does a restore.  A writer may roll back."""
    results = {}

    def remembered(db, name):
        if not getattr(db.connection, "is_read_only", False):
            return read(db, name)
        key = db.file_name, db.one("PRAGMA schema_version"), name
        if key not in results:
            results[key] = read(db, name)
        return results[key]

    return remembered
