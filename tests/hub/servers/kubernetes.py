"""A Kubernetes API server with RBAC.  No pods run."""

import os
import ssl
import subprocess
import urllib.request

import yaml

from tests.deploy.servers import run
from tests.hub.servers import Server
from tests.hub.servers.etcd import tool


class ApiServer(Server):
    start_seconds = 180

    def __init__(self, etcd):
        super().__init__()
        self.etcd, self.url, self.token = etcd, f"https://127.0.0.1:{self.port}", os.urandom(16).hex()
        self.authority, self.config = str(self.folder / "certs/apiserver.crt"), str(self.folder / "kubeconfig")
        run("openssl", "genrsa", "-out", self.folder / "accounts.key", "2048")
        (self.folder / "tokens.csv").write_text(f"{self.token},admin,1,system:masters\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": self.authority}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "shop"}}],
            "current-context": "test",
        }
        (self.folder / "kubeconfig").write_text(yaml.safe_dump(config))

    def command(self):
        return [
            tool("kube-apiserver"), f"--etcd-servers=http://127.0.0.1:{self.etcd.port}", "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1", f"--secure-port={self.port}", "--endpoint-reconciler-type=none",
            "--cert-dir=certs", "--token-auth-file=tokens.csv", "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key", f"--service-account-issuer={self.url}",
            "--service-cluster-ip-range=10.0.0.0/24", "--disable-admission-plugins=ServiceAccount",
            "--authorization-mode=RBAC",
        ]  # fmt: skip

    def ready(self):
        request = urllib.request.Request(f"{self.url}/readyz", headers={"Authorization": f"Bearer {self.token}"})
        try:
            with urllib.request.urlopen(request, timeout=10, context=ssl.create_default_context(cafile=self.authority)):
                return True
        except urllib.error.HTTPError as error:
            error.close()
            return False
        except OSError:
            return False

    def kubectl(self, *arguments, stdin=""):
        command = [tool("kubectl"), f"--kubeconfig={self.config}", f"--cache-dir={self.folder / 'cache'}", *arguments]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120)
