"""The released import path of `crdtsync.daemon.settings`."""
