//! Replays the conversations in `tests/golden/v2*` against a real server.
//!
//! - `UPDATE_GOLDEN=1` writes the responses into the files instead of comparing them.
//! - `GOLDEN_ENDPOINT=http://host:port` uses that server instead of starting `callboard`.
//! - `GOLDEN_FILES=ttl,post` replays only these files.
//!
//! `tests/golden/README.md` describes the format.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use test_support::{
    clock::{now, poll},
    golden::conversations,
    http::{Client, Request, Response, StreamingResponse, TIMEOUT, escape},
    json::Json,
    normal::{self, Base, Compared, RequestInfo, ServerNames},
    script::{Case, Step, Template, replay},
    server::Server,
};

/// How many servers run in parallel: most of the time is spent waiting for keys to expire.
const SERVERS: usize = 4;

/// etcd's default, with which the files were recorded.
const ETCD_CORS: &str = "--cors=*";

/// How long an `eventually` step repeats its request.
const EVENTUALLY: Duration = Duration::from_secs(10);

#[test]
fn v2_responses_match_the_golden_files() {
    let files = conversations("v2");
    assert!(!files.is_empty(), "no golden files");
    let update = env::var_os("UPDATE_GOLDEN").is_some();
    let endpoint = env::var("GOLDEN_ENDPOINT").ok();
    let next = AtomicUsize::new(0);
    let failures = Mutex::new(Vec::new());
    let replay_files = || {
        // etcd's v2 API accepts forms of this size regardless of its own limit.
        let flags = ["--max-request-bytes=10485760", ETCD_CORS, "--host-whitelist=*"];
        let mut server = endpoint.is_none().then(|| Server::start(&flags));
        let addr = match (&server, &endpoint) {
            (Some(server), _) => server.client_addr(),
            (None, endpoint) => resolve(endpoint.as_deref().unwrap_or_default()),
        };
        let names = read_server_names(addr);
        while let Some(path) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
            let expected = fs::read_to_string(path).unwrap();
            let (actual, difference) = replay_file(addr, &names, &expected);
            if update {
                fs::write(path, actual).unwrap();
            } else if !difference.is_empty() {
                failures.lock().unwrap().push(format!("{}\n{difference}", path.display()));
            }
            if let Some(status) = server.as_mut().and_then(Server::exited) {
                panic!("the server exited while replaying {}: {status}", path.display());
            }
        }
    };
    thread::scope(|scope| {
        // Cases rely on no other client changing the index, so an external server gets one file at
        // a time.
        for _ in 0..if endpoint.is_some() { 1 } else { SERVERS } {
            scope.spawn(replay_files);
        }
    });
    let failures = failures.into_inner().unwrap();
    let (count, text) = (failures.len(), failures.join("\n"));
    assert!(count == 0, "{count} of {} files differ (- golden, + actual):\n\n{text}", files.len());
}

/// These files leave the server without a quorum, so each gets its own server.
#[test]
fn v2_membership_responses_match_the_golden_files() {
    replay_on_own_servers("v2_growing", &[ETCD_CORS]);
}

/// Users and roles apply to all requests, so each file gets its own server.
#[test]
fn v2_auth_responses_match_the_golden_files() {
    replay_on_own_servers("v2_auth", &["--bcrypt-cost=4", ETCD_CORS]);
}

/// Replays each file of a folder on its own server.
fn replay_on_own_servers(folder: &str, flags: &[&str]) {
    let update = env::var_os("UPDATE_GOLDEN").is_some();
    let endpoint = env::var("GOLDEN_ENDPOINT").ok();
    let files = conversations(folder);
    assert!(!files.is_empty(), "no golden files");
    assert!(
        endpoint.is_none() || env::var_os("GOLDEN_FILES").is_some(),
        "an external server can replay only one of these files; select it with GOLDEN_FILES"
    );
    for path in files {
        let server = endpoint.is_none().then(|| Server::start(flags));
        let addr = match (&server, &endpoint) {
            (Some(server), _) => server.client_addr(),
            (None, endpoint) => resolve(endpoint.as_deref().unwrap_or_default()),
        };
        let expected = fs::read_to_string(&path).unwrap();
        let (actual, difference) = replay_file(addr, &read_server_names(addr), &expected);
        if update {
            fs::write(path, actual).unwrap();
        } else {
            assert!(difference.is_empty(), "{} differs:\n{difference}", path.display());
        }
    }
}

fn resolve(endpoint: &str) -> SocketAddr {
    let host = endpoint.strip_prefix("http://").unwrap_or(endpoint).trim_end_matches('/');
    host.to_socket_addrs().unwrap().next().unwrap()
}

/// Reads the server's IDs and URLs from its member list.
fn read_server_names(addr: SocketAddr) -> ServerNames {
    let response = Client::new(addr).get("/v2/members").unwrap().text();
    let members = Json::parse(response.trim_end()).unwrap_or(Json::Array(Vec::new()));
    let Some(Json::Array(members)) = members.get("members") else {
        return ServerNames::default(); // files that contain these names will then differ
    };
    let text = |name| match members[0].get(name) {
        Some(Json::Array(items)) => items[0].as_str().unwrap_or_default().to_owned(),
        other => other.and_then(Json::as_str).unwrap_or_default().to_owned(),
    };
    let literals = [("id", "<id>"), ("peerURLs", "<peer>"), ("clientURLs", "<client>")];
    let literals = literals.map(|(member, name)| (text(member), name));
    ServerNames {
        literals: literals.into_iter().filter(|(literal, _)| !literal.is_empty()).collect(),
        member_name: text("name"),
    }
}

/// Replays every case of a file. Returns the file with the actual responses, and the differences.
fn replay_file(addr: SocketAddr, names: &ServerNames, file: &str) -> (String, String) {
    replay(file, |case| replay_case(addr, names, case))
}

fn replay_case(addr: SocketAddr, names: &ServerNames, case: &Case) -> String {
    let mut runner = match CaseRunner::prepare(addr, names, case) {
        Ok(runner) => runner,
        Err(e) => return format!("(the case could not be prepared: {e})"),
    };
    let responses = case.steps().into_iter().map(|(line, step)| {
        let step = step.unwrap_or_else(|e| panic!("{e}: {line}"));
        runner.step(&step).unwrap_or_else(|e| format!("({e})"))
    });
    responses.collect::<Vec<_>>().join("\n")
}

/// Replays the steps of one case.
struct CaseRunner<'a> {
    addr: SocketAddr,
    names: Cow<'a, ServerNames>,
    client: Client,
    base: Base,
    ttls: Vec<i64>,
    started: Instant,
    raft: [u64; 2],
    watches: BTreeMap<String, StreamingResponse>,
}

impl<'a> CaseRunner<'a> {
    /// Deletes all keys and notes the index at which the case begins.
    fn prepare(addr: SocketAddr, names: &'a ServerNames, case: &Case) -> io::Result<Self> {
        let mut client = Client::new(addr);
        let mut keys = hidden_roots(&case.script);
        keys.extend(root_keys(&client.get("/v2/keys/")?));
        for key in keys {
            client.send(&Request::new("DELETE", &format!("/v2/keys{key}?recursive=true")))?;
        }
        let remaining = root_keys(&client.get("/v2/keys/")?);
        if !remaining.is_empty() {
            return Err(io::Error::other(format!("{remaining:?} could not be deleted")));
        }
        let index = client.get("/v2/keys/_nothing")?;
        let index = index.header("X-Etcd-Index").and_then(|index| index.parse().ok());
        let index = index.ok_or_else(|| io::Error::other("no X-Etcd-Index"))?;
        let stats = if case.script.contains("/v2/stats/store") {
            settled_counters(&mut client)?
        } else {
            BTreeMap::new()
        };
        let base = Base { index, stats };
        let (ttls, started, watches) = (Vec::new(), now(), BTreeMap::new());
        let names = Cow::Borrowed(names);
        Ok(Self { addr, names, client, base, ttls, started, raft: [0; 2], watches })
    }

    fn step(&mut self, step: &Step) -> io::Result<String> {
        match step {
            Step::Send(template) => {
                let request = self.request(template);
                let response = self.client.send(&request)?;
                if request_adds_member(template) && response.status() == 201 {
                    self.register_added_member(&response);
                }
                Ok(self.print(template, &response))
            }
            Step::Eventually(text, template) => {
                let request = self.request(template);
                let mut last = String::new();
                poll(EVENTUALLY, || {
                    let response = self.client.send(&request);
                    last = response.map_or_else(
                        |e| format!("({e})"),
                        |response| self.print(template, &response),
                    );
                    last.contains(text).then_some(())
                });
                Ok(last)
            }
            Step::Open(name, template) => {
                let request = self.request(template);
                let incoming = StreamingResponse::open(self.addr, &request, TIMEOUT)?;
                let mut lines = vec![normal::head(&incoming.head, &self.base)];
                if template.all_headers {
                    lines.extend(normal::all_headers(&incoming.head, &self.base));
                }
                self.watches.insert(name.clone(), incoming);
                Ok(format!("{name}: {}", lines.join("\n")))
            }
            Step::Next(name) => {
                let line = self.watch(name)?.next_line(TIMEOUT)?;
                Ok(format!(
                    "{name}: {}",
                    line.map_or("(end)".into(), |mut line| {
                        line.push(b'\n');
                        self.body(&line, &self.request_info())
                    })
                ))
            }
            Step::Await(name) => {
                let rest = self.watch(name)?.read_rest(TIMEOUT)?;
                Ok(format!("{name}: {}", self.body(&rest, &self.request_info())))
            }
            Step::Hangup(name) => {
                self.watch(name)?;
                self.watches.remove(name).into_iter().for_each(StreamingResponse::hangup);
                Ok(format!("{name}: (hung up)"))
            }
        }
    }

    /// Registers the ID of a new member, which the golden files call `<added>`.
    fn register_added_member(&mut self, response: &Response) {
        let member = Json::parse(response.text().trim_end());
        let id = member.as_ref().and_then(|member| member.get("id")?.as_str());
        if let Some(id) = id {
            self.names.to_mut().literals.push((id.to_owned(), "<added>"));
        }
    }

    fn watch(&mut self, name: &str) -> io::Result<&mut StreamingResponse> {
        self.watches.get_mut(name).ok_or_else(|| io::Error::other(format!("no watch {name}")))
    }

    /// Fills in the placeholders of a request and remembers its TTLs.
    fn request(&mut self, template: &Template) -> Request {
        let parameters = template.parameters();
        let ttls = parameters.split('&').filter_map(|p| p.strip_prefix("ttl="));
        self.ttls.extend(ttls.filter_map(|ttl| ttl.parse::<i64>().ok()));
        template.request(|text| normal::fill(text, &self.base, &self.names))
    }

    fn print(&mut self, template: &Template, response: &Response) -> String {
        if template.status_only {
            return response.status().to_string();
        }
        let mut lines = vec![normal::head(&response.head, &self.base)];
        // etcd's clients avoid a member whose index or term goes backwards.
        for (last, name) in self.raft.iter_mut().zip(["X-Raft-Index", "X-Raft-Term"]) {
            let new = response.header(name).and_then(|n| n.parse().ok()).unwrap_or(*last);
            if new < *last {
                lines[0].extend([" ", name, "-went-back"]);
            }
            *last = new;
        }
        if template.all_headers {
            lines.extend(normal::all_headers(&response.head, &self.base));
        }
        let parameters = template.parameters();
        let info = RequestInfo {
            sorted: ["sorted=true", "sorted=1", "sorted=t"].iter().any(|s| parameters.contains(s)),
            compared: if parameters.contains("prevIndex=<") {
                Compared::RelativeIndex
            } else if parameters.contains("prevIndex=") {
                Compared::Index
            } else {
                Compared::Values
            },
            stats: template.target(str::to_owned).starts_with("/v2/stats/store"),
            ..self.request_info()
        };
        if !template.no_body && !(300..400).contains(&response.status()) {
            lines.push(self.body(&response.body, &info));
        }
        lines.join("\n")
    }

    fn body(&self, bytes: &[u8], info: &RequestInfo) -> String {
        normal::body(bytes, &self.base, &self.names, info)
    }

    fn request_info(&self) -> RequestInfo {
        let elapsed = self.started.elapsed().as_secs() as i64;
        RequestInfo { ttls: self.ttls.clone(), elapsed, ..RequestInfo::default() }
    }
}

fn request_adds_member(template: &Template) -> bool {
    template.target(str::to_owned) == "/v2/members"
}

/// Returns the keys at the root, escaped for a path.
fn root_keys(listing: &Response) -> Vec<String> {
    let listing = Json::parse(listing.text().trim_end());
    let nodes = listing.as_ref().and_then(|json| json.get("node")?.get("nodes"));
    let Some(Json::Array(nodes)) = nodes else { return Vec::new() };
    let keys = nodes.iter().filter_map(|node| {
        let key: String = serde_json::from_str(&node.get("key")?.to_string()).ok()?;
        Some(escape(&key).replace('+', "%20"))
    });
    keys.collect()
}

/// Returns the hidden root keys that a script names, because no listing shows them.
fn hidden_roots(script: &str) -> Vec<String> {
    let names = script.match_indices("/v2/keys/_").map(|(at, _)| {
        let key = &script[at + "/v2/keys".len()..];
        let end = key[1..].find(['/', '?', ' ', '\n']).map_or(key.len(), |end| end + 1);
        key[..end].to_owned()
    });
    let mut names: Vec<_> = names.collect();
    names.sort();
    names.dedup();
    names
}

/// Reads the counters of the store once no watcher of an earlier case is left.
fn settled_counters(client: &mut Client) -> io::Result<BTreeMap<String, i64>> {
    let settled = poll(EVENTUALLY, || {
        let counters = client.get("/v2/stats/store").map(|response| counters(&response));
        let settled = counters.as_ref().map_or(true, |c| c.get("watchers") == Some(&0));
        settled.then_some(counters)
    });
    settled
        .unwrap_or_else(|| Err(io::Error::other("watchers of an earlier case are still counted")))
}

fn counters(response: &Response) -> BTreeMap<String, i64> {
    let Some(Json::Object(members)) = Json::parse(response.text().trim_end()) else {
        return BTreeMap::new();
    };
    members.into_iter().filter_map(|(name, value)| Some((name, value.as_i64()?))).collect()
}
