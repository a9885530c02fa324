"""All that differs between Linux, macOS and Windows.  No other package may use a call that one of them lacks.

| module          | job                                                                     |
|-----------------|-------------------------------------------------------------------------|
| `host`          | tells what the system says about the machine, this process and its user |
| `files`         | opens, reads, writes and maps files, and sets their owners              |
| `syncs`         | makes files and their names durable                                     |
| `locks`         | locks files and directories until the process ends                      |
| `folder_events` | waits for a write in a folder                                           |
| `sockets`       | binds and waits for a socket, wakes an event loop, notices a dead line  |
| `socket_owners` | tells which user has the other end of a connection on this machine      |
| `epoll`         | waits for many sockets                                                  |
| `local_sockets` | connects the processes of one machine through a name in a directory     |
| `processes`     | handles forks, signals and background processes                         |
| `waits`         | fits a wait to what the system can count, and lets Ctrl+C end it        |
| `allocators`    | tunes the C library's allocator                                         |
| `windows`       | makes the calls of Windows that Python does not offer                   |

The package itself exports the calls that many layers use.
"""

from crdtsync.support.portable.host import boot_id, command_line, file_system, patched_by_gevent
from crdtsync.support.portable.syncs import (
    KERNELS_CAN_SYNC,
    start_writeback,
    sync_data,
    sync_directory,
    sync_file,
    sync_name,
    try_allocate,
)

__all__ = [
    "KERNELS_CAN_SYNC",
    "boot_id",
    "command_line",
    "file_system",
    "patched_by_gevent",
    "start_writeback",
    "sync_data",
    "sync_directory",
    "sync_file",
    "sync_name",
    "try_allocate",
]
