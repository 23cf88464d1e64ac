//! Every API of a real server, as clients use it: requests, watches, users, limits and bad input.

mod api_interop;
mod auth_jwt;
mod auth_matrix;
mod auth_revoked;
mod auth_v2;
mod auth_v3;
mod cross_origin;
mod dashboard;
mod etcd_client;
mod gateway_v3;
mod grpc_api;
mod hostile_bytes;
mod hostile_clients;
mod http_api;
mod lease_v3;
mod load_reports;
mod mailbox_flood;
mod maintenance_v3;
mod openapi;
mod poll_loops;
mod request_limits;
mod rest_api;
mod rest_poll;
mod rest_ttl;
mod routes;
#[path = "../support/mod.rs"]
mod support;
mod v2_bad_input;
mod v2_golden;
mod v3_golden;
mod v3_random_input;
mod watch_many;
mod watchers;
