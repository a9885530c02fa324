"""Collects the rules that hubs find broken as they commit; see crdtsync/hub/stages/commit/checks.py."""

import os
import tempfile
from contextlib import ExitStack, contextmanager
from unittest import mock

VARIABLE = "HUB_TEST_BROKEN_RULES"  # repeated here, so that the tests of the store need not import the hub
LINES_MAX = 30  # of a failure's message


class BrokenRules(ExitStack):
    """While it is entered, the environment names a file to which the hubs of all processes append their reports."""

    def __enter__(self):
        self._file = self.enter_context(tempfile.NamedTemporaryFile("r", encoding="utf-8", prefix="broken-rules-"))
        self.enter_context(mock.patch.dict(os.environ, {VARIABLE: self._file.name}))
        return self

    def take(self):
        """Return the reports since the last call, as one text."""
        return "\n".join(self._file.read().splitlines()[:LINES_MAX])

    @contextmanager
    def unchecked(self):
        """The hubs that start within this block check nothing."""
        with mock.patch.dict(os.environ, {VARIABLE: ""}):
            yield
