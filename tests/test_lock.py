"""`make test` installs requirements.lock without resolving, so the lock has to follow pyproject.toml."""

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.parts.pythons import SUPPORTED

ROOT = Path(__file__).parent.parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def expanded(texts):
    """Yield these requirements, with the project's own extras replaced by their content."""
    for requirement in map(Requirement, texts):
        if requirement.name != PROJECT["name"]:
            yield requirement
        else:
            for extra in requirement.extras:
                yield from expanded(PROJECT["optional-dependencies"][extra])


@pytest.mark.parametrize("python", SUPPORTED)
def test_the_lock_has_a_fitting_version_of_every_requirement(python):
    lines = (ROOT / "requirements.lock").read_text().splitlines()
    environment = {"python_version": python, "python_full_version": f"{python}.4"}
    locked = {
        canonicalize_name(pin.name): str(pin.specifier).removeprefix("==")
        for pin in (Requirement(line) for line in lines if not line.startswith("#"))
        if pin.marker is None or pin.marker.evaluate(environment)
    }
    unmet = {
        str(each)
        for each in expanded([*PROJECT["dependencies"], "crdtsync[dev]"])
        if not (version := locked.get(canonicalize_name(each.name))) or version not in each.specifier
    }
    assert not unmet, "Run `make lock`."
