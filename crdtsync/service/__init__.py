"""The gRPC server of a node: the Data service for programs and the Admin service for operators.

    server       starts and stops the listeners; `listener` binds addresses; `health` adds health and reflection
    local/       the same services on the socket of a data directory, in plain frames
    interceptor  admission, counters and error mapping for every call
    gate         access control: the rule of each method, and who is calling
    workers      decides whether work runs on the event loop or on a thread
    data         the Data service, with `apply`, `apply_stream`, `read`, `scan`, `sql`, `watch`, `consumers`, `tokens`
    call_stream  its stream of single calls
    sync_state   its calls for offline use
    admin        the Admin service, with `access`
    values       Value messages <-> Python values and canonical bytes; `encode` builds them from rows
    operations   Operation messages -> validated operations; `places` does the same for Place messages
    errors       error classes -> gRPC statuses

Handlers run on the transport's event loop, which also carries replication, so they must never block. Protobuf types do
not leave this package. Its gRPC listeners need `pip install '.[server]'`.
"""

from __future__ import annotations

from crdtsync.service.server import Server, serve

__all__ = ["Server", "serve"]
