"""`python -m tests.system.model.edges FIRST LAST`: run the schedules for a range of seeds and print a summary."""

from __future__ import annotations

import sys
from collections import Counter

from .schedule import run


def main(first: int, last: int) -> int:
    failed, seen = 0, Counter()
    for seed in range(first, last):
        try:
            seen += run(seed).seen
        except AssertionError as violation:
            failed += 1
            print("seed", seed, violation)
    print(f"{last - first} schedules, {failed} failed;", ", ".join(f"{n} {name}" for name, n in sorted(seen.items())))
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2])))
