"""The released import path of `crdtsync.devtools.maelstrom`."""
