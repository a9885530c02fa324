"""What the settings of `crdtsync.config` are checked and typed with: bounds, durations, keywords and the proxy."""
