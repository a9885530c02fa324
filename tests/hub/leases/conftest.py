from tests.hub.servers.etcd import etcd  # noqa: F401
