"""`python -m crdtsync.sim`: the released way to run the simulator, the same as `crdtsync simulate`."""

import sys

from crdtsync.devtools.sim.__main__ import main

__all__ = ["main"]

if __name__ == "__main__":
    sys.exit(main())
