"""Tools for running, administering and testing a cluster. See README.md."""

COMMAND_CONFIG_VARIABLE = "KLAMM_COMMAND_CONFIG"
"""The environment variable that names a default file for --command-config."""
