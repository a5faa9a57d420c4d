"""`klamm quorum …`, and the command that restores its metadata.

`group` has the commands of `klamm quorum`, from `describe`, `events`, `voters` and `recover`.
`local_controllers` adds and removes controllers of a local cluster. `new_controller` creates the
directory for `klamm metadata restore`.
"""
