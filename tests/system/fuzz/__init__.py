"""Fuzzing of every decoder: what is not well formed ends in the one error that is meant for it, nothing else.

    python -m tests.system.fuzz --target image --count 1000000 --seed 7     one campaign; a failure is written to corpus/
    python -m tests.system.fuzz --count 100000                              all targets, one after another

    python -m tests.system.fuzz.guided --seconds 300                        the same, led by coverage (atheris)

`targets` says what is fuzzed and what may come of it, `seeds` gathers well-formed inputs from a simulated cluster,
`mutate` spoils them.  Inputs that have failed before stay in corpus/, named TARGET-DIGEST, those that reach
something that no other does in TARGET.txt, a line each (base64); all are tried on every run, and spoilt further.
"""
