"""The path of a change from one system to the others.  docs/design/hub.md follows one edit through it.

Stage 2 is `hub/mapping`, which the checks of the hub file use too.

| folder       | job                                                                                 |
|--------------|-------------------------------------------------------------------------------------|
| `core`       | what the stages share: the unit of work, and the worker that runs a job             |
| `inbound`    | stage 1 reads each system's events                                                  |
| `edits`      | stage 3 tells edits from echoes and repeats                                         |
| `merge`      | stage 4 computes a record from the last edit of each system                         |
| `commit`     | stage 5 writes the result to the store                                              |
| `outbound`   | stages 6 to 8 plan, write and confirm what each system lacks                        |
| `derived`    | computes the entities that have `sql` from the records of others                    |
| `sagas`      | starts a saga for a record, and has the delivery loop call its steps                |
| `partitions` | divides an entity among several hubs, each of which runs the stages for its records |
| `gate`       | decides which writes may destroy something, and which wait for a person             |
| `kept`       | saves the rows that the hub destroys, for `hub undo`                                |
| `tracing`    | OpenTelemetry traces from a source's event to each delivery                         |
"""
