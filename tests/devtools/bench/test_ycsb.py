"""The YCSB driver draws the operations that YCSB defines."""

from types import SimpleNamespace

from crdtsync.devtools.bench.drivers.ycsb import Mix, Params


def test_read_modify_write_updates_the_record_that_it_read() -> None:
    read: list[str] = []
    written: list[str] = []
    system = SimpleNamespace(
        put_all=lambda *_: None, get_record=read.append, put_record=lambda key, _: written.append(key)
    )
    mix = Mix(system, Params(records=100, seconds=0, warm_up=0, rate=1, modify=1), seed=1)
    mix.load()
    mix.run(50)
    assert read == written and len(set(read)) > 1
