"""Leases on roles, in etcd or Kubernetes.  A role is any name; `rules/roles.py` decides who should want one.

Each hub keeps one session alive at the coordinator.  A role's lease names a session and lasts as long as that, so many
roles cost no more renewals than one.  A lease changes hands only by compare-and-set.  Its record outlives its holder,
and tells the next one the last token and whose work to wait for.

| module        | job                                                             |
|---------------|-----------------------------------------------------------------|
| `coordinator` | the interface: sessions, leases, and the five calls             |
| `etcd`        | that interface on etcd's leases and transactions                |
| `kubernetes`  | that interface on Lease objects                                 |
| `api`         | JSON requests to the first of a coordinator's URLs that answers |
| `settings`    | checks `[hub.leases]`, and makes the coordinator                |
| `keeper`      | a thread that renews the session, and takes and releases leases |
"""
