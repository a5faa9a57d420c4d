"""The `klamm quorum` commands, and `klamm metadata restore`.

`group` assembles the commands defined in `describe`, `events`, `voters` and `recover`.
`local_controllers` adds and removes a local cluster's controllers. `new_controller` creates the
directory for `klamm metadata restore`.
"""
