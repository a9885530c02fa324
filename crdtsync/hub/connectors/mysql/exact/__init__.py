"""Exact copies of a schema between databases of MySQL and MariaDB, from what SHOW CREATE says.

| module       | job                                                                           |
|--------------|-------------------------------------------------------------------------------|
| `listing`    | keeps the objects, and tells cheaply when they may have changed               |
| `tables`     | the objects of a table: columns, indexes, constraints and partitions          |
| `programs`   | views, routines, triggers and sequences, without their owner and its database |
| `products`   | rewrites what only MySQL, only MariaDB or only a newer version takes          |
| `collations` | the nearest collation that a server has                                       |
| `constraint_names` | another name for a constraint, where a second table has its own         |
| `writing`    | creates and changes objects                                                   |
"""
