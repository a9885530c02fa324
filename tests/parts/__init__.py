"""Divides the tests into areas, and each area's long tests into parts of at most 15 minutes.

- `areas` says which folders belong together, and which further servers their long tests need.  `make test` runs the
  quick tests of each area in a process of its own, so that no test is collected twice.
- `durations` reads and writes the files in durations/, which `make durations` measures.
- `division` cuts an area into as many parts as its stored durations require.  A test without a stored duration
  belongs to the part of its neighbours, so none is left out.
- `plugin` gives pytest the options `--part` and `--store-durations`.
- `pythons` finds the supported versions of Python that the machine has.
- `python -m tests.parts` answers the questions of the Makefile and of `.ci/run`.

All but `plugin` use only the standard library, since they run before anything is installed.
"""
