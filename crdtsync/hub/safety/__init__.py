"""What keeps the hub from destroying or leaking data, and what checks its work.

| folder         | job                                                                          |
|----------------|------------------------------------------------------------------------------|
| `gate`         | decides which writes may destroy something, and which wait for a person      |
| `identity`     | recognises each system, and notices a restored system or a restored hub      |
| `kept`         | saves the rows that the hub destroys, for `hub undo`                         |
| `privacy`      | withholds what consent and regions forbid                                    |
| `verification` | compares each system with the records, and repairs what the logs have missed |
"""
