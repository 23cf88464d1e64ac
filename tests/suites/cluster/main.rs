//! Several real members: start, elections, failures, membership, and the connections between them.

mod aging;
mod bad_disk;
mod bootstrap;
mod busy_store;
mod catch_up;
mod cluster_failover;
mod cluster_state;
mod corruption;
#[cfg(debug_assertions)]
mod crashing_entry;
mod detached_directory;
mod disaster;
mod fast_failover;
mod first_start;
mod fixed_leader;
mod frozen_store;
mod histories;
mod idle;
mod lagging_member;
mod large_values;
mod lost_data;
mod members_v3;
mod no_quorum;
mod one_way_links;
mod operator_access;
mod outdated_release;
mod packaging;
mod peer_stream;
mod rejoin;
mod replicas;
mod rolling_options;
mod small_mailboxes;
mod snapshot_state;
mod snapshot_transfer;
mod stale_reads;
mod tls_peers;
