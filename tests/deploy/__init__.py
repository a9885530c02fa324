"""Tests of the files in deploy/, with the real programs that read them."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
