"""The chart against a real Kubernetes API server with the restricted pod security profile. No pods run."""

import json
import os

import pytest
import yaml

from tests.deploy.chart import CHART, helm, render
from tests.deploy.containers import shell
from tests.deploy.servers import run
from tests.hub.servers.etcd import Etcd, tool
from tests.hub.servers.kubernetes import ApiServer

pytestmark = pytest.mark.long
EVERYTHING = {
    "replicas": 5,
    "config": 'log_level = "debug"\n',
    "hub": {"file": "[hub]\n", "files": {"product.json": "{}"}, "secretName": "hub", "leases": True, "workers": 4},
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


def dry_run(api, objects):
    """Validate the objects, and a pod of the StatefulSet: the profile is enforced only on pods."""
    template = objects["StatefulSet", "crdtsync"]["spec"]["template"]
    volumes = [*template["spec"]["volumes"], {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    metadata, spec = template["metadata"] | {"name": "crdtsync-0"}, template["spec"] | {"volumes": volumes}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
    flags = ("--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=-")
    return api.kubectl("create", *flags, stdin=yaml.safe_dump_all([*objects.values(), pod]))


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
    done = dry_run(api, render(f"--values={tmp_path / 'values.yaml'}"))
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.count("created (server dry run)") == (8 if values is EVERYTHING else 6)


def test_the_profile_is_enforced(api):
    done = dry_run(api, render("--set=podSecurityContext.runAsUser=0"))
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
