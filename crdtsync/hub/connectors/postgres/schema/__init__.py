"""Exact copies of a schema between PostgreSQL databases.  The server writes the definitions, and pg_dump is not needed.

| module       | job                                                                 |
|--------------|---------------------------------------------------------------------|
| `entries`    | an object as the catalog lists it, and as the hub passes it on      |
| `queries`    | a query for each kind of object, which returns its statements       |
| `relations`  | tables and partitions with their columns, which take more than that |
| `extensions` | which extensions can be created, and the rows in their tables       |
| `reading`    | names the objects, and finds what each needs                        |
| `dropping`   | the statements that drop objects, and the values of enums           |
| `rights`     | who may use each object                                             |
| `writing`    | creates objects, and follows their changes                          |
"""
