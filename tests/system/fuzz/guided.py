"""Coverage-guided fuzzing: atheris keeps the inputs that reach new code and mutates them further.

    pip install atheris && python -m tests.system.fuzz.guided --seconds 300 [--target image]

Only Python code is instrumented. The kernels get the same inputs, but do not guide their choice.
The minimized corpus is written to corpus/TARGET.txt, which also seeds every other run of the targets.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

LENGTH_MAX = 2048  # bytes per input
CHILD = "--child"


def fuzz(target: str, arguments: list[str]) -> None:
    """Run libFuzzer, which exits this process when done. `arguments[0]` is a command that runs it again."""
    import atheris

    with atheris.instrument_imports(include=["crdtsync", "tests.laws", "tests.system.fuzz"]):
        from tests.system.fuzz.targets import TARGETS
    atheris.Setup(arguments, TARGETS[target].run)
    atheris.Fuzz()


def guided(target: str, seconds: int, place: Path) -> bool:
    """Fuzz one target and save its minimized corpus. Return True if no input failed."""
    from .campaign import load_corpus, save_corpus, save_failure
    from .seeds import each
    from .targets import TARGETS

    found, minimized = place / "found", place / "fewest"
    for directory in (found, minimized):
        directory.mkdir()
    for number, data in enumerate([*each(TARGETS[target].seeds()), *load_corpus(target)]):
        (found / str(number)).write_bytes(data[:LENGTH_MAX])
    command = place / "fuzz"  # libFuzzer re-executes itself to merge
    command.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m tests.system.fuzz.guided {CHILD} {target} "$0" "$@"\n')
    command.chmod(0o755)
    child, length = [str(command), f"-artifact_prefix={place}/failed-"], f"-max_len={LENGTH_MAX}"
    clean = subprocess.run([*child, f"-max_total_time={seconds}", length, str(found)], check=False).returncode == 0
    for path in place.glob("failed-*"):
        print(f"{target}: FAILED, saved as {save_failure(target, path.read_bytes())}", flush=True)
    subprocess.run([*child, "-merge=1", length, str(minimized), str(found)], check=True)
    save_corpus(target, [path.read_bytes() for path in minimized.iterdir()])
    return clean


def main() -> int:
    from .targets import TARGETS

    parser = argparse.ArgumentParser(
        prog="python -m tests.system.fuzz.guided", description="Fuzz the decoders with atheris."
    )
    parser.add_argument("--target", choices=sorted(TARGETS), action="append", help="target to fuzz; may be repeated")
    parser.add_argument("--seconds", type=int, default=60, help="time per target")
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
