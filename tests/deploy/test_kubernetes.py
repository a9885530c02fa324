"""The chart against a real Kubernetes API server with the restricted pod security profile. No pods run."""

import json
import os
import ssl
import subprocess
import urllib.request

import pytest
import yaml

from tests.deploy.chart import CHART, helm, render
from tests.deploy.containers import shell
from tests.deploy.servers import run
from tests.hub.servers import Server, free_port, installed, program

pytestmark = pytest.mark.long
EVERYTHING = {
    "replicas": 5,
    "config": 'log_level = "debug"\n',
    "hub": {"file": "[hub]\n", "files": {"product.json": "{}"}, "secretName": "hub"},
    "imagePullSecrets": [{"name": "pull"}],
    "persistence": {"size": "1Ti", "storageClassName": "fast"},
    "service": {"type": "LoadBalancer", "annotations": {"a": "b"}},
    "serviceAccountName": "hub",
    "bindAddress": "[::]",
    "extraEnv": [{"name": "A", "value": "b"}],
    "extraVolumes": [{"name": "more", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    "podAnnotations": {"a": "b"},
    "podLabels": {"a": "b"},
    "nodeSelector": {"a": "b"},
    "tolerations": [{"key": "a", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {}},
    "priorityClassName": "system-cluster-critical",
}


def tool(name):
    return program(name, installed("kubernetes") / "bin", advice="run .ci/servers --long")


class Etcd(Server):
    def command(self):
        clients, peers = f"http://127.0.0.1:{self.port}", f"http://127.0.0.1:{free_port()}"
        return [
            tool("etcd"), "--data-dir=data", f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster=default={peers}",
        ]  # fmt: skip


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

    def dry_run(self, objects):
        """Validate the objects, and a pod of the StatefulSet: the profile is enforced only on pods."""
        template = objects["StatefulSet", "crdtsync"]["spec"]["template"]
        volumes = [*template["spec"]["volumes"], {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
        metadata, spec = template["metadata"] | {"name": "crdtsync-0"}, template["spec"] | {"volumes": volumes}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
        flags = ("--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=-")
        return self.kubectl("create", *flags, stdin=yaml.safe_dump_all([*objects.values(), pod]))


@pytest.fixture(scope="module")
def api():
    with Etcd() as etcd, ApiServer(etcd) as api:
        assert api.kubectl("create", "namespace", "shop").returncode == 0
        labels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        assert api.kubectl("label", "namespace", "shop", *labels).returncode == 0
        yield api


@pytest.mark.parametrize("values", [{}, {"tls": {"enabled": False}}, EVERYTHING], ids=["default", "plain", "all"])
def test_the_server_accepts_the_objects(api, values, tmp_path):
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    done = api.dry_run(render(f"--values={tmp_path / 'values.yaml'}"))
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.count("created (server dry run)") == 6


def test_the_profile_is_enforced(api):
    done = api.dry_run(render("--set=podSecurityContext.runAsUser=0"))
    assert done.returncode != 0 and 'violates PodSecurity "restricted' in done.stderr


def test_install_follow_the_notes_and_scale(api, tmp_path):
    release = ("store", CHART, f"--kubeconfig={api.config}")
    notes = run(helm(), "install", *release)
    script = notes[notes.index("  crdtsync tls ca") : notes.index("Wait for the cluster")]
    path = f"{os.path.dirname(tool('kubectl'))}:{os.environ['PATH']}"
    shell(script, tmp_path, KUBECONFIG=api.config, KUBECACHEDIR=str(tmp_path / "cache"), PATH=path)
    keys = json.loads(api.kubectl("get", "secret/store-crdtsync-tls", "--output=json").stdout)["data"].keys()
    assert keys >= {"ca.crt", "store-crdtsync-0.crt", "store-crdtsync-2.key"} and "ca.key" not in keys
    run(helm(), "upgrade", *release, "--set=replicas=5,image.tag=next")  # fails if it changes an immutable field
    assert api.kubectl("get", "statefulset/store-crdtsync", "--output=jsonpath={.spec.replicas}").stdout == "5"
