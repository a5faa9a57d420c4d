"""What happens to records when nodes, links, disks or other resources fail.

test_kills.py             nodes that are killed, paused and stopped
test_lost_machines.py     nodes that are frozen or cut off, and close no connection
test_lasting_cuts.py      links that stay cut
test_power_cuts.py        real power cuts
test_lost_data.py         disks that lose data
test_replaced_data.py     data that do not match the metadata
test_unknown_brokers.py   controllers that do not know a broker's directory
test_cloned_broker.py     a copy of a running broker's directory is started
test_failed_disks.py      a real file system fails under a broker
test_full_brokers.py      a broker's disk is full
test_full_shared_disk.py  a disk that brokers share with controllers is full
test_no_memory.py         nodes that run out of memory
test_open_files.py        nodes that run out of file descriptors
busy_broker.py            a broker's session whose event loop a test can block
"""
