"""Interleaved ids: keys are shared, and each database takes new ones from a *series* of its own, such as 2, 12, 22.

| module       | holds                                                                 |
|--------------|-----------------------------------------------------------------------|
| `allotment`  | which series each database can have                                   |
| `assessment` | whether some databases can interleave their ids, and what to set      |
"""
