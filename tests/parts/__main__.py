"""python -m tests.parts: lists the parts of the long tests, or answers one question about them."""

import argparse
import subprocess

from tests.parts import durations, pythons
from tests.parts.areas import AREAS, ROOT, arguments_for
from tests.parts.division import OTHER_SERVERS, all_parts


def quick_seconds(area):
    return sum(each.processor for each in durations.load(f"quick-{area}"))


def commit():
    return subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True)


def part_of_the_commit():
    """Return a part by the hash of the commit that is checked out.  All are equally likely."""
    names = list(all_parts())
    return names[int(commit(), 16) % len(names)]


def main():
    parts = all_parts()
    parser = argparse.ArgumentParser(prog="python -m tests.parts", description=__doc__)
    question = parser.add_mutually_exclusive_group()
    question.add_argument("--areas", action="store_true", help="the areas, those with the slowest quick tests first")
    question.add_argument("--parts", action="store_true", help="the parts")
    question.add_argument("--of-commit", action="store_true", help="the part that CI runs for this commit")
    question.add_argument("--python-of-commit", action="store_true", help="the Python that CI uses for this commit")
    question.add_argument("--paths", choices=[*AREAS, *parts], metavar="NAME", help="an area's or part's, for pytest")
    question.add_argument("--servers", choices=parts, metavar="PART", help="a part's arguments for .ci/servers")
    asked = parser.parse_args()
    if asked.areas:
        print(*sorted(AREAS, key=quick_seconds, reverse=True))
    elif asked.parts:
        print(*parts)
    elif asked.of_commit:
        print(part_of_the_commit())
    elif asked.python_of_commit:
        print(pythons.choose(commit()))
    elif asked.paths:
        print(*arguments_for(parts[asked.paths].area if asked.paths in parts else asked.paths))
    elif asked.servers:
        area = AREAS.get(parts[asked.servers].area)
        print(area.servers if area else OTHER_SERVERS.get(asked.servers, ""))
    else:
        for part in parts.values():
            print(f"{part.name:16} {part.seconds() / 60:.1f} min")


main()
