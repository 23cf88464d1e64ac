//! How a member without data finds the other members of its cluster: from its flags, from peers,
//! from discovery servers and by DNS. All servers are on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::Mutex;
use std::time::Duration;

use callboard::config::{self, Config, Url, env::Variables, flags};
use callboard::identity::{cluster_id, member_id};
use callboard::startup::eligibility::{Applicant, Eligibility, EligibilityError};
use callboard::startup::network::{
    BootstrapError, Rounds,
    discovery::{Bootstrap, resolve, resolve_with},
    from_dns,
};
use callboard::startup::{
    Ask, InitialMembership, Input, Refusal, Startup, StartupOptions, StartupStep, Wait,
};
use callboard::tls::Dialer;
use callboard::types::{ClusterId, MemberId};
use callboard_common::dns::Resolver;
use callboard_common::http1::{HttpClient, HttpError};
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType, rdata};
use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::{
    clock::poll,
    http::Request,
    server::{Server, free_addrs},
};

/// Status, headers and body.
type HttpResponse = (u16, Vec<(&'static str, String)>, String);

fn config(args: &[&str]) -> Config {
    let flags::ParsedArgs::Run(flags) = flags::parse(args.iter().map(Into::into)).unwrap() else {
        panic!("unexpected --help");
    };
    let loaded = config::load(&flags, &Variables::new([]).unwrap()).unwrap();
    config::verify_bootstrap(&loaded.config).unwrap();
    loaded.config
}

fn run<T>(task: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        tokio::time::timeout(Duration::from_secs(30), task).await.expect("no timeout")
    })
}

fn applicant(bootstrap: Result<Bootstrap, BootstrapError>) -> Applicant {
    let Ok(Bootstrap::Member(applicant)) = bootstrap else { panic!("{bootstrap:?}") };
    applicant
}

fn apply(applicant: Applicant) -> Result<InitialMembership, EligibilityError> {
    let (mut startup, initial) =
        (Startup::new(StartupOptions::default()), applicant.initial.clone());
    let mut rounds = Rounds::new(Dialer::with_system_roots());
    let mut step = startup.next(Input::Discovered(applicant));
    run(async {
        loop {
            let answers = match step {
                StartupStep::Ask(Ask { wait: Some(Wait::OtherCluster(error)), .. })
                | StartupStep::Refuse(Refusal::Ineligible(error)) => return Err(error),
                StartupStep::Ask(ask) => rounds.ask(&ask, &initial).await,
                StartupStep::Load(Some(initial)) => return Ok(initial),
                step => panic!("{step:?}"),
            };
            let is_same = &|one: &[String], other: &[String]| rounds.are_same(one, other);
            let now = std::time::Duration::ZERO;
            step = startup.next(Input::Answered { answers, now, is_same, has_disk_changed: false });
        }
    })
}

/// Starts an HTTP server that calls `respond` with target and body of each request, and returns its
/// URL. It runs until the test process ends.
fn start_http_server(respond: impl Fn(&str, &str) -> HttpResponse + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut reader = BufReader::new(stream.unwrap());
            let mut line = String::new();
            reader.read_line(&mut line).unwrap();
            let target = line.split(' ').nth(1).unwrap_or_default().to_owned();
            let mut length = 0;
            loop {
                line.clear();
                if reader.read_line(&mut line).unwrap_or(0) <= 2 {
                    break;
                }
                if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                    length = value.trim().parse().unwrap();
                }
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).unwrap();
            let (status, headers, text) = respond(&target, &String::from_utf8(body).unwrap());
            let mut head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n", text.len());
            for (name, value) in headers {
                head = format!("{head}{name}: {value}\r\n");
            }
            _ = reader.get_mut().write_all(format!("{head}\r\n{text}").as_bytes());
        }
    });
    url
}

/// Starts a peer port like etcd's, with this cluster ID and these members. Returns its URL.
fn start_peer(cluster: &'static str, members: impl Fn() -> Value + Send + 'static) -> String {
    start_http_server(move |target, _| match target {
        "/members" => (200, vec![("X-Etcd-Cluster-ID", cluster.to_owned())], members().to_string()),
        _ => (404, Vec::new(), String::new()),
    })
}

#[test]
fn members_of_a_new_cluster_derive_their_ids_from_the_flags() {
    let config = config(&[
        "--name=b",
        "--initial-advertise-peer-urls=http://127.0.0.1:2",
        "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2,a=http://127.0.0.1:3",
    ]);
    let a = member_id(&["http://127.0.0.1:1".into(), "http://127.0.0.1:3".into()], "etcd-cluster");
    let b = member_id(&["http://127.0.0.1:2".into()], "etcd-cluster");
    let eligibility = Eligibility::new(applicant(run(resolve(&config))));
    let Applicant { own, initial, .. } = eligibility.applicant();
    assert_eq!(
        initial.iter().map(|m| (m.id, m.name.as_str())).collect::<Vec<_>>(),
        [(a, "a"), (b, "b")]
    );
    assert_eq!((own.id, eligibility.new_cluster_id()), (b, cluster_id(&[a, b])));
}

#[test]
fn a_member_that_has_run_in_an_etcd_cluster_is_rejected() {
    let id = member_id(&["http://127.0.0.1:2".into()], "etcd-cluster");
    let members = move || json!([{ "id": id.0, "name": "b", "peerURLs": ["http://127.0.0.1:2"], "clientURLs": ["http://127.0.0.1:9"] }]);
    for state in ["new", "existing"] {
        let config = config(&[
            "--name=b",
            "--initial-advertise-peer-urls=http://127.0.0.1:2",
            &format!("--initial-cluster=a={},b=http://127.0.0.1:2", start_peer("1f", members)),
            &format!("--initial-cluster-state={state}"),
        ]);
        let expected = EligibilityError::AlreadyBootstrapped { id, name: "b".to_owned() };
        assert_eq!(apply(applicant(run(resolve(&config)))), Err(expected), "{state}");
    }
}

#[test]
fn a_joining_member_gets_its_id_from_the_cluster() {
    let own_url = Mutex::new(String::new());
    let own_url: &'static Mutex<String> = Box::leak(Box::new(own_url));
    let url = start_peer("cafe", || {
        json!([
            { "id": 18_446_744_073_709_551_615_u64, "peerURLs": ["http://127.0.0.1:2"], "isLearner": true },
            { "id": 7, "name": "a", "peerURLs": [own_url.lock().unwrap().clone()], "clientURLs": ["http://c:1"] },
        ])
    });
    own_url.lock().unwrap().clone_from(&url);
    let args = |cluster: &str| {
        config(&[
            "--name=b",
            "--initial-cluster-state=existing",
            &format!("--initial-cluster={cluster}"),
        ])
    };
    // The cluster knows 127.0.0.1 where the flag says localhost.
    let joining = args(&format!("a={url},b=http://localhost:2"));
    let InitialMembership { own, cluster, founders } =
        apply(applicant(run(resolve(&joining)))).unwrap();
    assert_eq!((own, cluster, founders), (MemberId(u64::MAX), ClusterId(0xcafe), Vec::new()));

    for (cluster, beginning) in [
        (
            format!("a={url},b=http://127.0.0.1:2,c=http://127.0.0.1:3"),
            "error validating peerURLs: member count is unequal",
        ),
        (
            format!("a={url},b=http://127.0.0.1:4"),
            "error validating peerURLs: no member of the cluster has the peer URLs of \"b\"",
        ),
        ("b=http://127.0.0.1:2".to_owned(), "initial-cluster-state is existing, but"),
    ] {
        let error = apply(applicant(run(resolve(&args(&cluster))))).unwrap_err().to_string();
        assert!(error.starts_with(beginning) && !error.contains('\n'), "{error}");
    }
}

/// Returns the configuration of a member that listens for peers at this port.
fn member_config(port: u16, discovery: &[&str]) -> Config {
    let (name, url) = (format!("n{port}"), format!("http://127.0.0.1:{port}"));
    let own = [format!("--name={name}"), format!("--initial-advertise-peer-urls={url}")];
    config(&[&[own[0].as_str(), own[1].as_str()], discovery].concat())
}

/// Three members find each other by discovery. Returns the result of a fourth, for which there is
/// no room.
fn discover_three_members(discovery: &[&str]) -> Result<Bootstrap, BootstrapError> {
    let configs: Vec<Config> = [11, 12, 13].map(|port| member_config(port, discovery)).into();
    let result = run(futures_util::future::join_all(configs.iter().map(resolve)));
    let mut own_ids = Vec::new();
    let mut results = Vec::new();
    for (result, config) in result.into_iter().zip(&configs) {
        let eligibility = Eligibility::new(applicant(result));
        let Applicant { own, initial, .. } = eligibility.applicant();
        assert!(initial.contains(own) && own.name == config.name);
        own_ids.push(own.id);
        results.push((initial.clone(), eligibility.new_cluster_id()));
    }
    assert!(
        results.windows(2).all(|pair| pair[0] == pair[1]),
        "all find the same members: {results:?}"
    );
    assert_eq!(results[0].1, cluster_id(&own_ids));
    run(resolve(&member_config(14, discovery)))
}

#[test]
fn members_find_each_other_by_a_v2_discovery_url() {
    let server = Server::start(&[]);
    let mut client = test_support::http::Client::new(server.client_addr());
    let url = format!("--discovery=http://{}/v2/keys/_etcd/registry/T", server.client_addr());
    let error = run(resolve(&member_config(11, &[&url]))).unwrap_err();
    assert!(matches!(error, BootstrapError::Size { .. }), "{error}");

    let size = Request::new("PUT", "/v2/keys/_etcd/registry/T/_config/size");
    assert_eq!(client.send(&size.form(&[("value", "3")])).unwrap().status(), 201);
    let Ok(Bootstrap::Proxy { members }) = discover_three_members(&[&url]) else {
        panic!("the fourth becomes a proxy")
    };
    assert_eq!(members.len(), 3);
    let exit = [url.as_str(), "--discovery-fallback=exit"];
    let error = run(resolve(&member_config(14, &exit))).unwrap_err();
    assert!(
        matches!(&error, BootstrapError::Full { entries, .. } if entries.len() == 3),
        "{error}"
    );
    let error = run(resolve(&member_config(11, &exit))).unwrap_err();
    assert!(matches!(error, BootstrapError::Duplicate { .. }), "{error}");
}

/// A JSON gateway with only what discovery needs: keys and values in base64, with create revisions.
fn start_gateway(size: (Value, Value)) -> String {
    let format_key = |index: usize, (key, value): &(Value, Value)| json!({ "key": key, "value": value, "create_revision": (index + 2).to_string() });
    let keys_cell = Mutex::new(vec![size]);
    start_http_server(move |target, body| {
        let request: Value = serde_json::from_str(body).unwrap();
        let mut keys = keys_cell.lock().unwrap();
        let respond = if target == "/v3/kv/txn" {
            let put = &request["success"][0]["request_put"];
            let position = keys.iter().position(|(key, _)| *key == put["key"]);
            if let Some(index) = position {
                json!({ "responses": [{ "response_range": { "kvs": [format_key(index, &keys[index])] } }] })
            } else {
                keys.push((put["key"].clone(), put["value"].clone()));
                json!({ "succeeded": true })
            }
        } else {
            let is_range = request.get("range_end").is_some();
            // The only range request is for the members: all keys except the size, which is the
            // first one.
            let matches =
                |key: &Value| if is_range { *key != keys[0].0 } else { *key == request["key"] };
            let kvs = keys.iter().enumerate().filter(|(_, (key, _))| matches(key));
            json!({ "kvs": kvs.map(|(index, kv)| format_key(index, kv)).rev().collect::<Vec<_>>() })
        };
        (200, Vec::new(), respond.to_string())
    })
}

#[test]
fn members_find_each_other_by_a_v3_discovery_token() {
    // "/_etcd/registry/T/_config/size" and "3".
    let size = (json!("L19ldGNkL3JlZ2lzdHJ5L1QvX2NvbmZpZy9zaXpl"), json!("Mw=="));
    let endpoints = format!("--discovery-endpoints=127.0.0.1:1,{}", start_gateway(size));
    let error = discover_three_members(&["--discovery-token=T", &endpoints]).unwrap_err();
    assert!(
        matches!(&error, BootstrapError::Full { entries, .. } if entries.len() == 3),
        "{error}"
    );
    let error = run(resolve(&member_config(11, &["--discovery-token=U", &endpoints]))).unwrap_err();
    assert!(matches!(error, BootstrapError::Size { .. }), "{error}");
}

/// Discovery can take hours, so SIGHUP must not end it.
#[test]
fn sighup_does_not_end_discovery() {
    let registry = Server::start(&[]);
    let mut client = test_support::http::Client::new(registry.client_addr());
    let size = Request::new("PUT", "/v2/keys/_etcd/registry/H/_config/size");
    assert_eq!(client.send(&size.form(&[("value", "2")])).unwrap().status(), 201);
    let discovery =
        format!("--discovery=http://{}/v2/keys/_etcd/registry/H", registry.client_addr());
    let [clients, peers] = free_addrs();
    let mut member = Server::at([clients, peers]).with([discovery]);
    member.spawn();
    let registered = poll(Duration::from_secs(30), || {
        let listed = client.get("/v2/keys/_etcd/registry/H").ok()?;
        listed.text().contains(&peers.to_string()).then_some(())
    });
    assert!(registered.is_some(), "{}", member.log());
    member.signal(Signal::HUP); // SIGHUP arrives first, in whatever order the signals are awaited
    let status = member.terminate();
    assert!(status.success(), "{status}: {}", member.log());
    assert!(member.log().contains("shutting down during bootstrap"));
}

#[test]
fn discovery_works_through_an_http_proxy() {
    let proxy = start_http_server(|target, _| match target {
        "http://discovery.invalid/T/_config/size" => (404, Vec::new(), "{}".to_owned()),
        _ => (403, Vec::new(), format!("not {target}")),
    });
    let args = ["--discovery=http://discovery.invalid/T", &format!("--discovery-proxy={proxy}")];
    let error = run(resolve(&member_config(11, &args))).unwrap_err();
    assert!(matches!(error, BootstrapError::Size { .. }), "{error}");
}

#[test]
fn slow_and_long_discovery_responses_are_abandoned() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", silent.local_addr().unwrap());
    let client = HttpClient::new(Dialer::with_system_roots(), Duration::from_secs(30));
    let error = |url: &str, millis| {
        run(client.fetch(url, "", None, Duration::from_millis(millis))).unwrap_err().cause
    };
    assert!(matches!(error(&url, 50), HttpError::Timeout(_)));
    let long = start_http_server(|_, _| (200, Vec::new(), "x".repeat((4 << 20) + 1)));
    assert!(matches!(error(&long, 30_000), HttpError::TooLarge(_)));
    assert!(matches!(error("ftp://127.0.0.1:1/", 50), HttpError::Url(_)));
}

/// Starts a DNS server with these SRV records (owner, port, target), of several priorities and
/// weights, and returns its port. Every target has the address 127.0.0.1.
fn start_dns_server(records: &'static [(&str, u16, &str)]) -> u16 {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = socket.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let query = request.queries[0].clone();
            let mut respond = Message::response(request.metadata.id, request.metadata.op_code);
            respond.add_query(query.clone());
            let is = |name: &str| Name::from_ascii(name).unwrap() == *query.name();
            let record = |data| Record::from_rdata(query.name().clone(), 60, data);
            for (owner, port, target) in records {
                if query.query_type() == RecordType::SRV && is(owner) {
                    let target = Name::from_ascii(target).unwrap();
                    let srv = rdata::SRV::new(port % 3, port % 5, *port, target);
                    respond.add_answer(record(RData::SRV(srv)));
                }
                if query.query_type() == RecordType::A && is(target) && respond.answers.is_empty() {
                    respond.add_answer(record(RData::A(rdata::A(Ipv4Addr::LOCALHOST))));
                }
            }
            if respond.answers.is_empty() {
                respond.metadata.response_code = ResponseCode::NXDomain;
            }
            socket.send_to(&respond.to_vec().unwrap(), from).unwrap();
        }
    });
    port
}

/// Returns a resolver that only uses the DNS server at this port.
fn resolver(port: u16) -> Resolver {
    searching_resolver(port, &[], 1)
}

/// The same with `search` and `ndots` as in resolv.conf.
fn searching_resolver(port: u16, search: &[&str], ndots: usize) -> Resolver {
    let mut udp = ConnectionConfig::udp();
    udp.port = port;
    let server = NameServerConfig::new(Ipv4Addr::LOCALHOST.into(), true, vec![udp]);
    let search = search.iter().map(|domain| Name::from_ascii(domain).unwrap()).collect();
    let mut options = ResolverOpts::default();
    options.ndots = ndots;
    Resolver::new(ResolverConfig::from_parts(None, search, vec![server]), &options).unwrap()
}

/// Returns the configuration of a member that finds its cluster by the domain `d.test`.
fn dns_config(name: &str, port: u16, state: &str) -> Config {
    config(&[
        &format!("--name={name}"),
        &format!("--initial-advertise-peer-urls=http://127.0.0.1:{port}"),
        &format!("--initial-cluster-state={state}"),
        "--discovery-srv=d.test",
    ])
}

#[test]
fn members_listed_in_dns_start_one_cluster() {
    let dns_port = start_dns_server(&[
        ("_etcd-server._tcp.d.test.", 21, "one.d.test."),
        ("_etcd-server._tcp.d.test.", 22, "two.d.test."),
    ]);
    let ids = ["http://one.d.test:21", "http://two.d.test:22"]
        .map(|url| member_id(&[url.to_owned()], "etcd-cluster"));
    for (index, port) in [21, 22].into_iter().enumerate() {
        let config = dns_config("me", port, "new");
        let applicant = applicant(run(resolve_with(&config, || Ok(resolver(dns_port)))));
        let (mut members, own) = (applicant.initial.clone(), applicant.own.id);
        let cluster = Eligibility::new(applicant).new_cluster_id();
        // Each member knows only its own name; the others publish theirs when they have started.
        members.sort_by_key(|member| member.peer_urls.clone());
        assert_eq!([members[0].id, members[1].id], ids);
        assert_eq!((own, members[index].name.as_str()), (ids[index], "me"));
        assert_eq!(cluster, cluster_id(&ids));
    }
    // A member that is missing in DNS gets an error.
    let unlisted = dns_config("me", 23, "new");
    let error = run(resolve_with(&unlisted, || Ok(resolver(dns_port)))).unwrap_err();
    assert!(matches!(error, BootstrapError::OwnNameMissing { .. }), "{error}");
}

#[test]
fn a_joining_member_finds_the_cluster_by_dns() {
    let own_port = 22;
    let position = Mutex::new(0_u16);
    let position: &'static Mutex<u16> = Box::leak(Box::new(position));
    let url = start_peer("cafe", || {
        let other = format!("http://localhost:{}", position.lock().unwrap());
        json!([
            { "id": 7, "name": "a", "peerURLs": [other], "clientURLs": ["http://c:1"] },
            { "id": 8, "peerURLs": ["http://127.0.0.1:22"], "isLearner": true },
        ])
    });
    let port: u16 = url.rsplit(':').next().unwrap().parse().unwrap();
    *position.lock().unwrap() = port;
    let dns_port = start_dns_server(Box::leak(Box::new([
        ("_etcd-server._tcp.d.test.", port, "localhost."),
        ("_etcd-server._tcp.d.test.", own_port, "localhost."),
    ])));
    let config = dns_config("b", own_port, "existing");
    let joined = apply(applicant(run(resolve_with(&config, || Ok(resolver(dns_port)))))).unwrap();
    assert_eq!((joined.own, joined.cluster), (MemberId(8), ClusterId(0xcafe)));
}

#[test]
fn srv_records_are_turned_into_members() {
    let port = start_dns_server(&[
        ("_etcd-server._tcp.d.test.", 21, "one.d.test."),
        ("_etcd-server._tcp.d.test.", 22, "two.d.test."),
        ("_etcd-server-x._tcp.d.test.", 23, "one.d.test."),
        ("_etcd-server-ssl._tcp.tls.test.", 24, "one.d.test."),
        ("_etcd-server-ssl._tcp.tls.test.", 22, "two.d.test."),
        ("_etcd-server._tcp.tls.test.", 24, "one.d.test."),
        ("_etcd-server._tcp.tls.test.", 22, "two.d.test."),
    ]);
    let own = [Url::parse("http://127.0.0.1:22").unwrap()];
    let find = |domain: &str, service: &str| {
        let (domain, service, own) = (domain.to_owned(), service.to_owned(), own.clone());
        run(async move { from_dns(&resolver(port), &domain, &service, "me", &own).await })
    };
    let format_key = |domain, service| {
        let result: Vec<_> = find(domain, service).unwrap();
        result.into_iter().map(|m| format!("{}={}", m.name, m.peer_urls[0])).collect::<Vec<_>>()
    };
    assert_eq!(format_key("d.test", ""), ["0=http://one.d.test:21", "me=http://two.d.test:22"]);
    assert_eq!(format_key("d.test", "x"), ["0=http://one.d.test:23"]);
    // A target with both kinds of records is one member. The local member uses its advertised URL.
    let with_two_records = find("tls.test", "").unwrap();
    let urls: Vec<String> =
        with_two_records.iter().flat_map(|m| &m.peer_urls).map(Url::to_string).collect();
    let expected = ["http://one.d.test:24", "https://one.d.test:24", "http://two.d.test:22"];
    assert_eq!(urls, expected);
    assert_eq!((with_two_records.len(), with_two_records[1].name.as_str()), (2, "me"));
    let error = find("none.test", "").unwrap_err().to_string();
    assert!(error.starts_with("discovery-srv none.test: ") && !error.contains('\n'), "{error}");
}

/// A domain name is completed with `search` and `ndots` as in resolv.conf.
#[test]
fn domain_names_follow_the_search_list() {
    let port = start_dns_server(&[
        ("_etcd-server._tcp.d.test.", 21, "one.d.test."),
        ("_etcd-server._tcp.d.test.", 22, "two.d.test."),
        ("_etcd-server._tcp.e.d.test.", 23, "one.d.test."),
        ("_etcd-server._tcp.e.", 24, "one.d.test."),
    ]);
    let with_two_records = &["http://one.d.test:21", "http://two.d.test:22"][..];
    let cases: [(&str, &[&str], usize, &[&str]); 11] = [
        ("d.test", &[], 1, with_two_records),
        ("d.test.", &[], 1, with_two_records),
        ("D.Test", &[], 1, with_two_records),
        ("d", &["test"], 1, with_two_records),
        ("d", &["none.test", "test."], 1, with_two_records),
        ("d", &["test"], 5, with_two_records),
        ("d.test", &["none.test"], 5, with_two_records),
        ("d", &[], 1, &[]),
        ("d.", &["test"], 1, &[]), // the final dot makes the name complete
        ("e", &["d.test"], 1, &["http://one.d.test:24"]), // first looked up as it is
        ("e", &["d.test"], 5, &["http://one.d.test:23"]), // too few dots: the search list comes first
    ];
    for (domain, search, ndots, expected) in cases {
        let resolver = searching_resolver(port, search, ndots);
        let result = run(async move { from_dns(&resolver, domain, "", "me", &[]).await });
        let result = result.unwrap_or_default();
        let mut urls: Vec<_> = result.iter().flat_map(|m| &m.peer_urls).map(Url::as_str).collect();
        urls.sort_unstable();
        assert_eq!(urls, expected, "{domain} with search {search:?} and ndots {ndots}");
    }
}
