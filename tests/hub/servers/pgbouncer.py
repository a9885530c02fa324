"""PgBouncer in front of a PostgreSQL server."""

from tests.hub.servers import Server, program


class PgBouncer(Server):
    unprivileged = True

    def __init__(self, server, mode):
        self.program = program("pgbouncer", "/usr/sbin", advice="apt-get install pgbouncer")
        super().__init__()
        (self.folder / "users").write_text('"postgres" ""\n"hosted" ""\n')
        (self.folder / "pool.ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={server.port}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\n"
            f"auth_type = trust\nauth_file = users\npool_mode = {mode}\n"
        )

    def command(self):
        return [self.program, "pool.ini"]

    def dsn(self, database):
        return f"postgresql://postgres@127.0.0.1:{self.port}/{database}"
