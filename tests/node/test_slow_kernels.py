"""A node with the pure kernels keeps each step of a snapshot short, so that its heartbeats go out in between."""

from crdtsync.replication import replica


def test_the_pure_kernels_send_a_snapshot_in_small_chunks(crdtsync_cluster, monkeypatch):
    monkeypatch.setattr(replica, "IMPLEMENTATION", "pure")
    a, b = cluster = crdtsync_cluster(2, transfer_bytes_max=1)
    cluster.partition(0)
    a.update_many({str(number): {"text": "x" * 5000} for number in range(200)})
    scan, sizes = a.local.store.deltas.scan, []

    def measured(*arguments):
        chunk, resume = scan(*arguments)
        sizes.append(chunk.size())
        return chunk, resume

    monkeypatch.setattr(a.local.store.deltas, "scan", measured)
    cluster.heal()
    cluster.wait_converged(30)
    assert len(list(b.keys())) == 200 and max(sizes) < 2 * replica.PURE_CHUNK_BYTES_MAX
