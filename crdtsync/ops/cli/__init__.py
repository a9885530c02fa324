"""The released import path of `crdtsync.cli`."""
