"""Mutual TLS: identities, certificate files, and the diagnosis of failed connections.

    files              TlsFiles: loads and validates the CA, certificate and key, and reloads them when they change
    identity           Identity(role, name) and the certificate names that encode it
    credentials        gRPC server and channel credentials, and `caller(context)`; imports gRPC
    hello              the choice between the host name and the node's fixed name in a TLS hello
    loopback           without TLS, keeps the users of one machine apart
    validity           reads a certificate's dates, to check resumed sessions and revocations
    revocations        decides whether the certificate of a removed node is refused
    failed_handshakes  counts failed handshakes between nodes, which gRPC does not report
    diagnosis          `diagnose`: finds the cause when gRPC only reports UNAVAILABLE
    keypair            loads one set of files and validates it, with in-memory handshakes from `selftest`
    algorithms         rejects keys and signatures that OpenSSL accepts but gRPC cannot use
    rejections         decides from failed dials whether a node is cut off by its own files
    issue              issues certificates for `crdtsync tls` and tests
    invitations        makes and reads the token of a site, and signs its certificate
    expiry             the lifetimes of certificates, and the advice for one that is near its end
    renewal            extends a certificate in its file
    inspection         describes PEM files for `crdtsync tls inspect`

A server with mutual TLS:

    files = TlsFiles.of(config)              # None without tls_cert; raises CertificateError, a ConfigError
    files.require(NODE, name)                # checks that the certificate belongs to this node
    files.start()                            # polls the files every ten seconds, until `stop()`
    server.add_secure_port(address, ServerCredentials(files).grpc)     # new connections use the latest files
    caller(context)                          # in a handler: Identity("client", "NAME"), or raises BadIdentity
                                             # only the roles in identity.ADMINISTRATORS may call Admin
    files.on_change(listener)                # called after each reload, to renew existing connections
    files.status(), files.counters           # for status(): certificate expiry, last error, ...

A channel keeps the credentials that it was created with. Replace it after a reload and every `connection_age_max`:

    grpc.aio.secure_channel(target, channel_credentials(files), options=[*name_options(ANY_NODE), ...])

`name_options(ANY_NODE)` accepts any node signed by our CA, and `name_options(server_name("n1"))` only node n1. Without
either, gRPC verifies the dialled host name.

If a channel fails to connect, call `diagnose("host:port", files.material, ANY_NODE)`, or `diagnose("host:port", None)`
for plaintext. The result has `code`, `text` and `hint`. It blocks, so use a worker thread and do not call it for every
attempt.
"""

import os

# As in `transport`, since either package may be the first to import gRPC.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
