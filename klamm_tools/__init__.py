"""Tools for running, administering and testing a cluster. See README.md."""
