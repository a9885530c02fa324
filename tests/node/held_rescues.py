"""Makes the rescue file of a full resync wait for an operator, as it does if a row was corrupt."""

from __future__ import annotations

import pytest

from crdtsync.node import late_writes


def hold_rescue_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(late_writes, "merge", lambda local, name, content: None)
