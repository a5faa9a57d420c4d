"""Simulates whole brokers on one event loop with simulated time, network and disks. Each is the
real `broker.wiring.Broker`.

controllers    the metadata log, and the active controller's decisions
quorum         three controllers with their failure detectors, a model of elections, and pings
controller_client   a broker's calls to these controllers
metadata_follower   passes their log to a broker
broker         a broker that can be killed and restarted, and its disk
network        requests and responses between nodes: delayed, lost, or cut off
fetch_connections   the connections and fetch sessions of consumers
client         what all simulated clients have in common
world          runs brokers, a scenario and faults together
claims         checks in every run that what a broker calls flushed is durable
leases         checks in every run that no leader is replaced while it holds a lease
acknowledgements
               checks at each response to acks=all that the ISR has the records
transaction_log
               knows what is committed for each transactional id, and so which errors are justified
records        a scenario: producers without transactions, and checks of what was acknowledged
copies         a scenario: applications that consume, transform and produce in transactions
groups         a scenario: consumer groups of both protocols
shares         a scenario: a share group
outages        scenarios: lost and faltering machines, false alarms, cuts that last, and leases
clones         a scenario: a copy of a running broker's directory tries to register
stuck_metadata a scenario: only a broker that has stopped following the log is reported as stuck
resignations   a scenario: leaders that no follower reaches
sick_disks     a scenario: disks that are slow, hang or fail, while writes have to go on
power_failures a scenario: machines lose power in the middle of their writes
released       what a power failure leaves of a disk under the released version
aftermaths     power failures and old disks during and after moves, catch-ups, stops and deletions
ledgers        holds the brokers of these scenarios to what replication promises
throttles      a scenario: moves under replication quotas, with kills and cancellations
mismatches     the base of scenarios in which disks and metadata do not match:
restores       controllers that go back in time
new_disks      new and former disks, unreadable files, and a replaced broker that wakes up
recreations    topics that are created again while slow threads work on their files
reset_logs     a power failure of the last complete replica, whose empty log has no epoch
directed_replication,
directed_transactions
               fixed steps into states that random faults rarely reach
producers,
applications,
members,
share_members  the clients of these scenarios
share_writers  writes every kind of batch for a share group
share_history  what members of a share group have seen, and what must hold for it
fault_profiles the faults that happen meanwhile
flips          flips one bit on one disk, in every place of a small partition
stragglers     holds back each message between brokers in turn, in small `stories`
replay         runs scenarios with faults from a seed, on the command line
…mutants       planted bugs that the simulator must find

A *scenario* is what clients do, and what must hold in the end. A *fault profile* is a mixture of
faults.
"""
