"""Fuzzing that follows what the code does: atheris keeps inputs that reach something new, and spoils those further.

    pip install atheris && python -m tests.system.fuzz.guided --seconds 300 [--target image]

It sees the Python code, the pure kernels among it; targets hold the compiled ones against those.  What it has found to
be worth keeping goes into corpus/TARGET.txt, from which every other run of the targets begins, too.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

LENGTH_MAX = 2048  # bytes of an input
CHILD = "--child"


def fuzz(target: str, arguments: list[str]) -> None:
    """Run libFuzzer in this process, which ends with it.  The first argument is a command that does the same."""
    import atheris

    with atheris.instrument_imports(include=["crdtsync", "tests.laws", "tests.system.fuzz"]):
        from tests.system.fuzz.targets import TARGETS
    atheris.Setup(arguments, TARGETS[target].run)
    atheris.Fuzz()


def guided(target: str, seconds: int, place: Path) -> bool:
    """Fuzz one target, and keep the fewest inputs that reach all that was reached; whether it was clean."""
    from .campaign import keep, known, remember
    from .seeds import each
    from .targets import TARGETS

    found, fewest = place / "found", place / "fewest"
    for directory in (found, fewest):
        directory.mkdir()
    for number, data in enumerate([*each(TARGETS[target].seeds()), *known(target)]):
        (found / str(number)).write_bytes(data[:LENGTH_MAX])
    command = place / "fuzz"  # libFuzzer calls itself when it merges
    command.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m tests.system.fuzz.guided {CHILD} {target} "$0" "$@"\n')
    command.chmod(0o755)
    child, length = [str(command), f"-artifact_prefix={place}/failed-"], f"-max_len={LENGTH_MAX}"
    clean = subprocess.run([*child, f"-max_total_time={seconds}", length, str(found)], check=False).returncode == 0
    for path in place.glob("failed-*"):
        print(f"{target}: FAILED, kept as {keep(target, path.read_bytes())}", flush=True)
    subprocess.run([*child, "-merge=1", length, str(fewest), str(found)], check=True)
    remember(target, [path.read_bytes() for path in fewest.iterdir()])
    return clean


def main() -> int:
    from .targets import TARGETS

    parser = argparse.ArgumentParser(
        prog="python -m tests.system.fuzz.guided", description="Fuzz the decoders with atheris."
    )
    parser.add_argument("--target", choices=sorted(TARGETS), action="append", help="only this one; may be repeated")
    parser.add_argument("--seconds", type=int, default=60, help="for each target")
    chosen = parser.parse_args()
    clean = True
    for target in chosen.target or TARGETS:
        with tempfile.TemporaryDirectory(prefix="crdtsync-guided-") as place:
            clean &= guided(target, chosen.seconds, Path(place))
    return 0 if clean else 1


if __name__ == "__main__":
    if sys.argv[1:2] == [CHILD]:
        fuzz(sys.argv[2], sys.argv[3:])
    sys.exit(main())
