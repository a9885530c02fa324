"""Only `support/portable` uses what Linux, macOS or Windows lacks."""

import ast
import re

from tests.test_style import covered, dotted, modules, syntax

ONLY_FOR_DEVELOPERS = {"devtools"}
MODULES = {"fcntl", "resource", "termios", "pwd", "grp", "msvcrt", "winreg"}
NAMES = re.compile(
    r"""os\.(register_at_fork|fork|p(read|write)|f?statvfs|get(e?[ug]id|pgid|loadavg)|f?chown|fchmod|fdatasync|posix_\w+
        |setsid|killpg|sched_\w+|nice|uname|sysconf|f?sync|mkfifo|set_blocking|O_(DIRECTORY|CLOEXEC|NOFOLLOW|NONBLOCK))
    |signal\.(SIG(HUP|KILL|USR.|PIPE|CHLD|QUIT|STOP|CONT|ALRM)|pthread_\w+|setitimer|alarm)
    |socket\.(AF_UNIX|SOCK_(CLOEXEC|NONBLOCK)|SO_(REUSE\w+|PEERCRED)|TCP_(?!NODELAY)\w+|MSG_(DONTWAIT|NOSIGNAL))
    |select\.(e?poll|kqueue)|mmap\.(MAP|PROT|MADV)_\w+|time\.(clock_gettime\w*|tzset)|ctypes\.(C|Py|Win)DLL|sys\.platform""",
    re.VERBOSE,
)


def uses_of_one_system(path):
    for node in ast.walk(syntax(path)):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            names = [f"{node.value.id}.{node.attr}"]
        elif isinstance(node, ast.ImportFrom):
            names = [node.module, *(f"{node.module}.{each.name}" for each in node.names)]
        elif isinstance(node, ast.Import):
            names = [each.name for each in node.names]
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node.value.startswith("/proc/"):
            yield node.value
            continue
        else:
            continue
        yield from (name for name in names if name in MODULES or NAMES.fullmatch(name or ""))


def test_no_other_package_knows_the_operating_system():
    others = (path for path in modules() if not covered(dotted(path), {"support.portable", *ONLY_FOR_DEVELOPERS}))
    assert not [f"{dotted(path)} uses {name}" for path in others for name in uses_of_one_system(path)]
