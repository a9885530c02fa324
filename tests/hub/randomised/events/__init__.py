"""The kinds of event.  Importing this package registers them in `registry.EVENTS`."""

from tests.hub.randomised.events import failures, file_changes, migrations, traffic

__all__ = ["failures", "file_changes", "migrations", "traffic"]
