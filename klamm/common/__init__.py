"""Small modules that every other part of Klamm may use.

errors           error codes and exception types
ids              node ids, offsets, epochs and other identifiers
clock            wall and monotonic time
request_limits   the limits of requests
data_format      defines the data format version, and rejects data in any other format
identity         tells clusters apart, even if they have the same cluster id
not_ready        the reasons that /readyz gives when a node is not ready
formatting       formats lists of names for messages
interrupts       keeps a command from losing Ctrl-C
private_files    creates files that only their owner can read
text_files       reads users' text files, however they were saved
time_slices      lets long-running work share the event loop
event_loop       measures how long the event loop is blocked
gc_tuning        tunes garbage collection

frozen, persistent_map   cheap copies of immutable values
"""
