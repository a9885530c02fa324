"""What the stages consult about a system or a record.  Nothing here has a task of its own, or uses a stage.

| module or folder  | job                                                                     |
|-------------------|-------------------------------------------------------------------------|
| `adapting`        | translates the codes and references of an application's own table       |
| `descriptions`    | answers questions about another system's database, through the store    |
| `identity`        | recognises each system, and notices a restored system or a restored hub |
| `ids`             | translates the ids that each database generates                         |
| `migrations`      | notices what migrations do to the tables that are read                  |
| `privacy`         | withholds what consent and regions forbid                               |
| `subsets`         | selects the rows that a branch's database holds                         |
| `triggers`        | finds which of an application's triggers need a guard                   |
| `uncopied`        | names what a copy of a schema leaves out                                |
| `storage_classes` | tells SQLite's text '7' from its number 7, and JSON's null from NULL    |
| `presence`        | says whether another node's system is away                              |
| `roles`           | decides which node runs each system, and which one merges               |
| `extension`       | defines where `commerce` extends the stages                             |
"""
