"""The `crdtsync` command line.

`main` lists the commands and maps errors to exit codes. Each command is a module in `commands`, imported only when it
runs. `options` and `flags` define shared options, `output` prints tables and JSON, and `status_report` formats
`crdtsync status`.

Data goes to standard output and everything else to standard error. Commands import heavy modules inside their
functions, so that `--help` stays fast.
"""
