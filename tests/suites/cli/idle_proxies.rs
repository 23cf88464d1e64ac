//! Long-running commands behind real nginx and `HAProxy`, which end streams that are idle.
#![allow(clippy::disallowed_methods, reason = "the files of a test's own processes")]

use std::{
    fs::{self, File},
    net::SocketAddr,
    process::{Command, Stdio},
};

use test_support::{
    process::{Process, free_addr},
    programs::require,
    server::Server,
};

use crate::harness::{command, eventually, run, wait_for_output};

#[test]
fn commands_survive_the_idle_timeout_of_nginx() {
    let (server, address) = (Server::start(&[]), free_addr());
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr crit; events {{}}
         http {{
             access_log proxy.log;
             client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
             uwsgi_temp_path tmp; scgi_temp_path tmp;
             server {{
                 listen {address} http2;
                 location / {{ grpc_pass grpc://{}; }}
                 location /etcdserverpb.Watch/ {{ grpc_pass grpc://{0}; grpc_read_timeout 1s; }}
             }}
         }}",
        server.endpoint()
    );
    let prefix = server.dir().to_str().unwrap();
    let args = ["-e", "stderr", "-p", prefix, "-c", "proxy.conf"];
    let _proxy = start_proxy(&server, "nginx", &args, &config, address);
    check_commands(&server, address);
}

#[test]
fn commands_survive_the_idle_timeout_of_haproxy() {
    let (server, address) = (Server::start(&[]), free_addr());
    let config = format!(
        "global
             maxconn 100
             log stdout format raw local0
         listen callboard
             mode http
             log global
             option httplog
             timeout connect 30s
             timeout client 30s
             timeout server 30s
             http-request set-timeout server 1s if {{ path_beg /etcdserverpb.Watch/ }}
             bind {address} proto h2
             server n1 {} proto h2\n",
        server.endpoint()
    );
    let args = ["-db", "-f", "proxy.conf"];
    let _proxy = start_proxy(&server, "haproxy", &args, &config, address);
    check_commands(&server, address);
}

/// Starts a proxy that logs to `proxy.log`.
fn start_proxy(
    server: &Server,
    binary: &str,
    args: &[&str],
    config: &str,
    address: SocketAddr,
) -> Process {
    fs::write(server.dir().join("proxy.conf"), config).unwrap();
    let log = File::create(server.dir().join("proxy.log")).unwrap();
    let mut command = Command::new(require(binary));
    command.args(args).current_dir(server.dir()).stdout(log);
    let mut proxy = Process::spawn(&mut command);
    proxy.wait_listening(address);
    proxy
}

fn check_commands(server: &Server, proxy: SocketAddr) {
    let read = |name: &str| fs::read_to_string(server.dir().join(name)).unwrap_or_default();
    let wait_for = |name: &str, ending: &str| {
        eventually(|| if read(name).ends_with(ending) { Ok(()) } else { Err(read(name)) });
    };
    let start = |output: &str, args: &[&str]| {
        let mut command = command(server, args);
        command.env("ETCDCTL_ENDPOINTS", proxy.to_string()).stdin(Stdio::null());
        let output = File::create(server.dir().join(output)).unwrap();
        Process::spawn(command.stdout(output))
    };
    // Both queues have a holder that the test can remove.
    for key in ["k", "job/holder", "vote/holder"] {
        run(server, &["put", key, "1"]);
    }
    fs::write(server.dir().join("template"), "value {{ key('k') }}").unwrap();
    let commands = [
        start("watched", &["watch", "k", "--rev=1"]),
        start("locked", &["lock", "--ttl=600", "job", "echo", "running"]),
        start("elected", &["elect", "vote", "candidate"]),
        start("observed", &["elect", "--listen", "vote"]),
        start("unused", &["render", "template", "rendered"]),
    ];
    wait_for("observed", "vote/holder\n1\n");
    wait_for_output(server, &["get", "--prefix", "vote/", "--count-only"], "2\n");

    // The proxy logs a watch when it ends it.
    let timeouts = || read("proxy.log").matches("Watch/Watch").count();
    let mut events = "PUT\nk\n1\n".to_owned();
    for value in ["2", "3"] {
        let expected = timeouts() + commands.len();
        eventually(|| if timeouts() >= expected { Ok(()) } else { Err(read("proxy.log")) });
        run(server, &["put", "k", value]);
        events = format!("{events}PUT\nk\n{value}\n");
    }
    wait_for("watched", "3\n");
    assert_eq!(read("watched"), events);
    wait_for("rendered", "value 3");

    assert_eq!([read("locked"), read("elected")], ["", ""]);
    for key in ["job/holder", "vote/holder"] {
        run(server, &["del", key]);
    }
    wait_for("locked", "running\n");
    wait_for("elected", "\ncandidate\n");
    wait_for("observed", "\ncandidate\n");
}
