"""Row and column encodings never change: the kernels reproduce the golden files."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from crdtsync import kernels
from tests.kernels.golden import FILES, from_json, to_json


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_golden_vectors(path: Path) -> None:
    vectors = json.loads(path.read_text("ascii"))
    assert {name for name, _, _ in vectors} == {name for name, _ in FILES[path](kernels)}
    for name, args, expected in vectors:
        assert to_json(getattr(kernels, name)(*from_json(args))) == expected, (name, args)
