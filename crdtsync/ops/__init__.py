"""Import paths of release 0.1.0, kept as re-exports.  The code is in cli, daemon, web and devtools."""
