"""Other projects' own tests, run against Klamm: `make client-suites`."""
