"""How the `http` connector proves who it is.  `http/api.py` applies it to each request.

| module     | job                                                                   |
|------------|-----------------------------------------------------------------------|
| `settings` | the keys of the hub file, and the credentials that never change       |
| `endpoint` | asks an OAuth 2 server for tokens                                     |
| `login`    | decides when to renew them, and who may                               |
| `vault`    | keeps the latest refresh token in the hub's state, encrypted          |
"""
