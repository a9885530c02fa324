"""The hub's core does not know `commerce/`.  Only the parts that put a hub together may name it."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import crdtsync.hub

HUB = Path(crdtsync.hub.__file__).parent
MAY_NAME_IT = (
    "__init__.py",
    "commerce/",
    "runtime/",
    "operations/",
    "schema/setup/",
    "connectors/shopify/",
    "connectors/woocommerce/",
)
NAMES_IT = re.compile(r"hub\.commerce\b|hub import (\([^)]*|.*)\bcommerce\b")
STAGES = (
    "stages.core.pipeline",
    "stages.inbound.source",
    "stages.outbound.flows",
    "rules.ids.translator",
    "config.file",
)


def test_only_the_composition_root_names_commerce():
    naming = [path.relative_to(HUB).as_posix() for path in HUB.rglob("*.py") if NAMES_IT.search(path.read_text())]
    assert "__init__.py" in naming
    assert [name for name in naming if not name.startswith(MAY_NAME_IT)] == []


@pytest.mark.long
def test_the_stages_load_without_it():
    imports = ", ".join(f"crdtsync.hub.{name}" for name in STAGES)
    code = f"import sys, {imports}; print([name for name in sys.modules if '.hub.commerce' in name])"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "[]\n"
