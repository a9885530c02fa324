"""A PHP application on one MariaDB database."""

import json
import os
import subprocess
from pathlib import Path

from tests.hub.servers import absent, installed, program

PROGRAMS = {"mediawiki": "mediawiki_wiki.php", "wordpress": "wordpress_blog.php"}
# Without these, only the database's driver can open a connection, whatever the application's settings are.
NETWORK = "mail,fsockopen,pfsockopen,stream_socket_client,socket_create,curl_init,curl_multi_init,gethostbyname"


class PhpSite:
    """`folder` has the uploads and the settings, which both sites share."""

    def __init__(self, application, name, database, folder):
        self.name, self.database, self.folder = name, database, folder
        self.script = Path(__file__).with_name("programs") / PROGRAMS[application]
        self.php, self.packages = program("php", advice="run .ci/servers --long"), installed(application)
        if not self.packages.exists():
            absent(f"{application} is not installed (.ci/servers --long)")
        (folder / "compiled").mkdir(parents=True, exist_ok=True)

    def call(self, *call):
        """Call a method of the class in `programs/`."""
        settings = {
            "allow_url_fopen": 0,
            "disable_functions": NETWORK,
            "opcache.enable_cli": 1,
            "opcache.file_cache": self.folder / "compiled",
            "opcache.file_cache_only": 1,
            "opcache.optimization_level": 0,
        }
        options = [f"-d{name}={value}" for name, value in settings.items()]
        done = subprocess.run(
            [self.php, *options, self.script, self.database.url, self.folder, json.dumps(call)],
            env={"PATH": os.environ["PATH"], "PACKAGES": str(self.packages)}, capture_output=True, text=True,
        )  # fmt: skip
        last = done.stdout.rpartition("\n")[2]
        # WordPress only logs a statement that fails.
        has_failed = done.returncode or "database error" in done.stderr or not last.startswith('{"result":')
        assert not has_failed, f"{call} failed at {self.name}:\n{done.stdout[-3000:]}\n{done.stderr[-5000:]}"
        return json.loads(last)["result"]

    def trade(self, day):
        self.call("publish", f"{self.name}{day}")

    def follow_up(self, other, day):
        self.call("revise", f"{other.name}{day}")
