# A three-member development cluster on one machine, without TLS and reachable only from localhost.
#
#   ./package image && docker load -i target/packages/callboard-0.11.0-oci.tar
#   docker compose -f packaging/compose.yaml up -d
#   callboard status                                 # or any client, at http://localhost:2379, :22379 and :32379
#   docker compose -f packaging/compose.yaml down    # add -v to delete the data
name: callboard

x-member: &member
  image: callboard:0.11.0
  entrypoint: [callboard, serve]
  restart: on-failure
  stop_grace_period: 90s

x-environment: &environment
  ETCD_DATA_DIR: /var/lib/etcd
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  # A web page could otherwise reach the published ports through DNS rebinding.
  ETCD_HOST_WHITELIST: localhost,127.0.0.1,n1,n2,n3
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
  ETCD_WAIT_FOR_ALL_FOUNDERS: "true" # two empty volumes never start a second cluster

services:
  n1:
    <<: *member
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["n1:/var/lib/etcd"]
    environment:
      <<: *environment
      ETCD_NAME: n1
      ETCD_ADVERTISE_CLIENT_URLS: http://localhost:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://n1:2380
  n2:
    <<: *member
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["n2:/var/lib/etcd"]
    environment:
      <<: *environment
      ETCD_NAME: n2
      ETCD_ADVERTISE_CLIENT_URLS: http://localhost:22379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://n2:2380
  n3:
    <<: *member
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["n3:/var/lib/etcd"]
    environment:
      <<: *environment
      ETCD_NAME: n3
      ETCD_ADVERTISE_CLIENT_URLS: http://localhost:32379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://n3:2380

volumes: {n1: {}, n2: {}, n3: {}}
