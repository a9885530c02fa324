"""Commands on a key that looks expired, while a node that is cut off has renewed it."""

CASES = [  # what both nodes have, the command, and a read with its answer afterwards
    ("SADD k a", "SADD k b", "SCARD k", 2),
    ("HSET k a 1", "HSET k b 2", "HMGET k a b", [b"1", b"2"]),
    ("ZADD k 1 a", "ZADD k 2 b", "ZRANGE k 0 -1", [b"a", b"b"]),
    ("HSET k a 1", "SET k text", "TYPE k", "string"),
    ("SADD k a", "SUNIONSTORE k other", "SMEMBERS k", [b"z"]),
    ("SADD k a", "RENAME other k", "SMEMBERS k", [b"z"]),
]


def test_commands_that_add_keep_the_contents_and_those_that_replace_do_not(crdtsync_cluster, wire_to):
    cluster = crdtsync_cluster(2)
    stale, renewer = map(wire_to, cluster)

    def run(wire, command, number):
        return wire(*(f"k{number}" if word == "k" else word for word in command.split()))

    for number, case in enumerate(CASES):
        run(renewer, case[0], number)
        run(renewer, "EXPIRE k 100", number)
    renewer("SADD other z")
    cluster.wait_converged()
    cluster.partition(0)
    for number, case in enumerate(CASES):
        run(renewer, "EXPIRE k 9000", number)
        cluster[0].expire(f"k{number}", 0)
        run(stale, case[1], number)
    cluster.heal()
    cluster.wait_converged(30)
    for number, (*history, read, expected) in enumerate(CASES):
        answer = run(stale, read, number)
        assert getattr(answer, "text", answer) == expected, history
