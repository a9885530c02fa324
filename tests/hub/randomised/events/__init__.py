"""The kinds of event.  Importing this package registers them in `registry.EVENTS`."""

from tests.hub.randomised.events import drops, failures, file_changes, migrations, new_types, renames, rules, traffic

__all__ = ["drops", "failures", "file_changes", "migrations", "new_types", "renames", "rules", "traffic"]
