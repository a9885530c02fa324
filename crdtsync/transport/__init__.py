"""Links between nodes. The messages of `crdtsync.replication.messages` travel over them as protobuf frames.

    base        the Transport interface and the events that a transport reports
    grpc        the network transport: one bidirectional gRPC stream per link
    memory      an in-memory transport without sockets or threads, driven by a scheduler
    link        the read and write loops of one gRPC link; `outbox` is its send queue
    pieces      splits and paces large frames, so that a slow line is not taken for a dead one
    history     compresses the pieces on a slow line, so that repeated bytes cross it once
    calls       calls between members over gRPC, which use connections of their own
    encryption  mutual TLS and peer identity
    loop        the event loop thread that the whole process shares
    wire        encodes and decodes frames, using `codecs`, `field_codecs` and `compression`
    pb          generated from proto/

A transport knows nothing about clusters or the meaning of messages. On each link it guarantees that:

- messages arrive complete, in the order of `send`, and at most once;
- the events are one `link_up`, then the messages, then one `link_down`;
- every queue is bounded. The link is dropped if the peer reads too slowly, sends an invalid frame, or never sends.

docs/reference/replication-protocol.md describes the wire format.
"""

import os

# gRPC logs to standard error, even at the level ERROR, the server name that an unauthenticated caller requests. It does
# not escape line breaks in it, so that caller could forge lines of a log. gRPC reads this variable at startup.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
