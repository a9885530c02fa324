"""What `crdtsync start` runs: settings, signals and logs."""
