"""A fresh virtual environment outside the checkout, into which a wheel is installed without a network."""

import os
import signal
import subprocess
import sys
import venv
import zipfile
from contextlib import contextmanager
from importlib import metadata

from packaging.requirements import Requirement

from tests.cli.running import PATIENCE, environment


def required_by(project, extra):
    """Return the installed distributions that a project needs with an extra, directly or through others."""
    needed, pending = {}, [(project, ""), (project, extra)]
    while pending:
        package, chosen = pending.pop()
        if (package.name, chosen) in needed:
            continue
        needed[package.name, chosen] = package
        for each in map(Requirement, package.requires or ()):
            if each.marker is None or each.marker.evaluate({"extra": chosen}):
                found = project if each.name == project.name else metadata.distribution(each.name)
                pending += [(found, name) for name in ("", *each.extras)]
    return [package for package in needed.values() if package is not project]


class Environment:
    """Runs commands in `folder`, with the environment's programs first on PATH."""

    def __init__(self, folder):
        self.folder, self.prefix = folder, folder / "environment"
        venv.create(self.prefix, symlinks=True)
        (self.packages,) = self.prefix.glob("lib/*/site-packages")
        self.variables = environment(
            PATH=f"{self.prefix / 'bin'}{os.pathsep}{os.environ['PATH']}", PYTHONPATH="",
            CRDTSYNC_LISTEN="127.0.0.1:0", CRDTSYNC_SERVE="127.0.0.1:0",
        )  # fmt: skip

    def install(self, wheel, extra=""):
        """Install a wheel.  The dependencies that it declares, and no others, are links to those of the tests."""
        with zipfile.ZipFile(wheel) as archive:
            (info,) = (each for each in zipfile.Path(archive).iterdir() if each.name.endswith(".dist-info"))
            dependencies = required_by(metadata.PathDistribution(info), extra)
        for package in dependencies:
            for name in {file.parts[0] for file in package.files} - {"..", "__pycache__"}:
                if not (self.packages / name).exists():
                    (self.packages / name).symlink_to(package.locate_file(name))
        pip = [sys.executable, "-m", "pip", "--python", self.prefix / "bin/python"]
        self.run(*pip, "install", "--no-index", "--no-compile", f"{wheel}[{extra}]" if extra else wheel)

    def run(self, *command):
        done = subprocess.run(
            command, cwd=self.folder, env=self.variables, capture_output=True, text=True, timeout=3 * PATIENCE
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def shell(self, line):
        return self.run("bash", "-ec", line)

    @contextmanager
    def serving(self, line):
        """Run a command line that starts a node, and yield a function that returns its log.  It must stop cleanly."""
        path = self.folder / "node.log"
        with path.open("w") as file:
            process = subprocess.Popen(
                ["bash", "-c", f"exec {line}"], cwd=self.folder, env=self.variables, stdout=file, stderr=file
            )

        def log():
            assert process.poll() is None, path.read_text()
            return path.read_text()

        try:
            yield log
            process.send_signal(signal.SIGTERM)
            assert process.wait(PATIENCE) == 0 and "Traceback" not in path.read_text(), path.read_text()
        finally:
            process.kill()
            process.wait()
