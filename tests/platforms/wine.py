"""Runs Python for Windows under Wine, on this checkout."""

import os
import queue
import shutil
import subprocess
import threading
from contextlib import ExitStack, contextmanager

from tests.hub.servers import absent
from tests.parts.areas import ROOT
from tests.platforms.zig import windows_python

PATIENCE = 180  # seconds
LINES_SHOWN = 50
OF_OUTER_RUN = ("CRDTSYNC_", "PYTEST_", "ALL_CASES")  # the beginnings of variables that Windows does not inherit


def on_windows(path):
    return "Z:" + str(path).replace("/", "\\")


class Program:
    """A running program, whose lines of output and errors can be awaited."""

    def __init__(self, process):
        self.process, self.seen, self._lines = process, [], queue.SimpleQueue()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        with self.process.stdout as lines:
            for line in lines:
                self._lines.put(line.rstrip())
        self._lines.put(None)

    def _next_line(self, patience=PATIENCE):
        try:
            line = self._lines.get(timeout=patience)
        except queue.Empty:
            last = "\n".join(self.seen[-LINES_SHOWN:])
            raise AssertionError(f"The program has printed nothing for {patience} s, after:\n{last}") from None
        if line is not None:
            self.seen.append(line)
        return line

    def wait_for(self, text):
        """Return the next line that has this text."""
        while (line := self._next_line()) is not None:
            if text in line:
                return line
        printed = "\n".join(self.seen)
        raise AssertionError(f"The program has ended with {self.process.wait()} before {text!r}:\n{printed}")

    def finish(self, patience=PATIENCE):
        """Return the exit code, once all output is in `seen`."""
        while self._next_line(patience) is not None:
            pass
        return self.process.wait(PATIENCE)

    def kill(self):
        self.process.kill()
        return self.process.wait(PATIENCE)


class Wine(ExitStack):
    """A Windows of its own in a folder.  Closing it ends all its processes."""

    def __init__(self, prefix):
        super().__init__()
        self._python = windows_python()
        if not shutil.which("wine"):
            absent("Wine is not installed (.ci/servers platforms)")
        self._variables = {name: value for name, value in os.environ.items() if not name.startswith(OF_OUTER_RUN)} | {
            "WINEARCH": "win64",
            "WINEPREFIX": str(prefix),
            "WINEDEBUG": os.environ.get("WINEDEBUG", "-all"),
            "WINEDLLOVERRIDES": "mscoree=;mshtml=;winedbg.exe=d",  # no downloads, and no debugger after a crash
            "WINEPATH": f"{on_windows(self._python)};{on_windows(self._python / 'Library/bin')}",
            "PYTHONPATH": on_windows(ROOT),
            "PYTHONPYCACHEPREFIX": r"C:\bytecode",  # else Linux would load pytest's bytecode with the paths of Windows
            "PYTHONUNBUFFERED": "1",
            "PYTHONFAULTHANDLER": "1",
        }
        self.callback(self._run_quietly, "wineserver", "--kill")
        self._run_quietly("wine", "winecfg", "-v", "win10")
        self.share = self._add_share(prefix)
        self._run_quietly("wineserver", "--wait")  # it learns of drives only as it starts
        self._run_quietly("wineserver", "--persistent")
        self._run_quietly("wine", "wineboot")  # else its services would inherit the first program's output, and keep it
        self._variables["WINEDLLOVERRIDES"] += ";ucrtbase=n"  # numpy needs functions that Wine's own lacks

    def _add_share(self, prefix):
        r"""Return a local folder that Wine presents as \\office\files, and as the network drive N:."""
        (folder := prefix / "dosdevices/unc/office/files").mkdir(parents=True)
        (prefix / "dosdevices/n:").symlink_to(folder)
        self._run_quietly("wine", "reg", "add", r"HKLM\Software\Wine\Drives", "/v", "n:", "/d", "network")
        return folder

    def _run_quietly(self, *command):
        subprocess.run(command, env=self._variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=600)

    @contextmanager
    def start(self, *arguments):
        """Yield the program that Python runs with these arguments, of which paths get their form on Windows."""
        arguments = [on_windows(each) if isinstance(each, os.PathLike) else each for each in arguments]
        process = subprocess.Popen(
            ["wine", self._python / "python.exe", *arguments], env=self._variables, cwd=ROOT, stdin=subprocess.PIPE,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace",
        )  # fmt: skip
        program = Program(process)
        try:
            yield program
        finally:
            program.kill()
            process.stdin.close()

    def run(self, *arguments, code=0):
        """Return the lines that a program prints."""
        with self.start(*arguments) as program:
            assert program.finish() == code, "\n".join(program.seen)
        return program.seen
