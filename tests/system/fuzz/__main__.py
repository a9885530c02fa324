"""The fuzzer's command line. See the package docstring for usage."""

from __future__ import annotations

import argparse
import sys
import time
import traceback

from .campaign import campaign, save_failure
from .targets import TARGETS


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.system.fuzz", description="Fuzz the decoders.")
    parser.add_argument("--target", choices=sorted(TARGETS), action="append", help="target to fuzz; may be repeated")
    parser.add_argument("--count", type=int, default=100_000, help="mutated inputs per target")
    parser.add_argument("--seed", type=int, default=0)
    chosen = parser.parse_args()
    failed = 0
    for name in chosen.target or TARGETS:
        began = time.monotonic()
        failure = campaign(name, chosen.count, chosen.seed)
        summary = f"{name}: {int(chosen.count * TARGETS[name].share):,} inputs in {time.monotonic() - began:.0f} s"
        if failure is None:
            print(f"{summary}, clean", flush=True)
            continue
        failed += 1
        traceback.print_exception(failure.error)
        print(f"{summary}: FAILED, saved as {save_failure(name, failure.data)}", flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
