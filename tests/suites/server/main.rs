//! The server process and its related commands: configuration, startup and shutdown, logs, proxies
//! and data files.

mod adoption;
mod application_guide;
mod audit_log;
mod backups;
mod config_errors;
mod crash_loop;
mod etcd_client;
mod etcd_db;
mod etcd_v2;
mod examples;
mod gateway;
mod independence;
mod memory;
mod operator_commands;
mod proxy;
mod proxy_recipes;
mod released_data_dirs;
mod releases;
mod reload;
mod restore_runbooks;
mod revocation;
mod root_password;
mod run_as_root;
mod scrubbing;
mod server_lifecycle;
mod service_manager;
mod services;
mod settings_effects;
mod setup;
mod terminal_log;
mod tls_client_port;
mod unix_socket;
mod v2_watchers;
