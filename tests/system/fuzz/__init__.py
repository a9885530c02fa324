"""Fuzzing of every decoder: malformed input must raise the decoder's documented error and no other.

    python -m tests.system.fuzz --target image --count 1000000 --seed 7     one target; a failure is saved in corpus/
    python -m tests.system.fuzz --count 100000                              all targets in turn

    python -m tests.system.fuzz.guided --seconds 300                        coverage-guided, with atheris

`targets` defines the targets and their allowed errors, `seeds` collects valid inputs from a simulated cluster, and
`mutate` mutates them. corpus/ holds inputs that once failed, named TARGET-DIGEST, and inputs that add coverage, in
TARGET.txt (base64, one per line). Every run tries all of them and mutates them further.
"""
