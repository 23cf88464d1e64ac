# A configuration file in etcd's format:
#
#   callboard serve --config-file config/etcd-style.yaml
#
# callboard.toml in this directory lists every option with its default.

# The name of this member.
name: 'member-1'

# The data directory. wal-dir can put the write-ahead log on another disk; by default it is inside
# data-dir.
data-dir: /var/lib/callboard
wal-dir:

# In milliseconds.
heartbeat-interval: 100
election-timeout: 1000

# Writes are rejected when keys and history exceed this many bytes. 0 selects 2 GiB.
quota-backend-bytes: 0

# Reject requests from web pages of other origins. To allow some, list them here.
cors: none

# Comma-separated URLs.
listen-peer-urls: http://localhost:2380
listen-client-urls: http://localhost:2379
initial-advertise-peer-urls: http://localhost:2380
advertise-client-urls: http://localhost:2379

# The members of the new cluster. Ignored once this member has data.
initial-cluster: member-1=http://localhost:2380
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: true

# Watches can start up to one hour in the past.
auto-compaction-mode: periodic
auto-compaction-retention: "1h"

# A duration. As in etcd, a bare number means nanoseconds.
warning-apply-duration: 100000000

# Set these files to use TLS for clients.
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false

log-level: info
log-outputs: [stderr]
