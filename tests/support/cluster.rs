//! A cluster of real processes on loopback, whose members can be killed, stopped, isolated and
//! replaced.

use std::net::SocketAddr;
use std::process::{Command, Output};
use std::time::Duration;

use super::clock::poll;
use super::http::{Client, Request, Response};
use super::json::Json;
use super::links::Links;
use super::server::{Server, free_addrs};

/// The timeout for an election, catch-up or convergence. It is generous because the machine may be
/// busy.
pub const SETTLE: Duration = Duration::from_secs(30);

/// A cluster. Members are numbered from 0; member `n` is named `n<n>`.
pub struct Cluster {
    members: Vec<Server>,
    /// The network between the members.
    pub links: Links,
    flags: Vec<String>,
    /// The `initial-cluster` value of the founding members.
    initial_members: String,
}

/// Election timeouts reduced tenfold, to keep tests short.
pub const FAST: [&str; 2] = ["--heartbeat-interval=20", "--election-timeout=200"];

impl Cluster {
    /// Starts a new cluster of `size` members and waits until each is ready.
    pub fn start(size: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::stopped(size, flags);
        cluster.members.iter_mut().for_each(Server::spawn);
        cluster.members.iter_mut().for_each(Server::wait_ready);
        cluster
    }

    /// Configures a new cluster of `size` members without starting them.
    pub fn stopped(size: usize, flags: &[&str]) -> Cluster {
        let links = Links::default();
        let addresses: Vec<[SocketAddr; 2]> = (0..size).map(|_| free_addrs()).collect();
        let proxies: Vec<SocketAddr> =
            addresses.iter().map(|&[_, peer]| links.proxy_to(peer)).collect();
        let initial_members =
            proxies.iter().enumerate().map(|(n, url)| format!("n{n}=http://{url}"));
        let initial_members = initial_members.collect::<Vec<_>>().join(",");
        let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        let mut cluster =
            Cluster { members: Vec::new(), links, flags, initial_members: initial_members.clone() };
        for (n, (addresses, proxy)) in addresses.into_iter().zip(proxies).enumerate() {
            let member =
                cluster.prepare(&format!("n{n}"), addresses, proxy, &initial_members, "new");
            cluster.members.push(member);
        }
        cluster
    }

    fn prepare(
        &self,
        name: &str,
        [client, peer]: [SocketAddr; 2],
        proxy: SocketAddr,
        initial_members: &str,
        state: &str,
    ) -> Server {
        Server::of_flags(client, peer, |data_dir| {
            let flags = [
                "serve".to_owned(),
                format!("--name={name}"),
                format!("--data-dir={}", data_dir.display()),
                format!("--listen-client-urls=http://{client}"),
                format!("--advertise-client-urls=http://{client}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-advertise-peer-urls=http://{proxy}"),
                format!("--initial-cluster={initial_members}"),
                format!("--initial-cluster-state={state}"),
            ];
            flags.into_iter().chain(self.flags.iter().cloned()).collect()
        })
    }

    /// Adds a member through member `via`, starts it with an empty directory and returns its
    /// number. `body` is appended to the request's JSON after the peer URL, such as
    /// `,"isLearner":true`.
    pub fn join(&mut self, via: usize, body: &str) -> usize {
        let n = self.members.len();
        let addresses: [SocketAddr; 2] = free_addrs();
        let proxy = self.links.proxy_to(addresses[1]);
        let url = format!("http://{proxy}");
        let added = self.eventually(via, |client| {
            let request = Request::new("POST", "/v2/members")
                .header("Content-Type", "application/json")
                .body(format!(r#"{{"peerURLs":["{url}"]{body}}}"#));
            client.send(&request).ok().filter(|response| response.status() == 201)
        });
        assert_eq!(added.status(), 201);
        let listed = self.members_at(via);
        let mut initial: Vec<String> = listed
            .iter()
            .filter(|member| member.peer_url != url)
            .map(|member| format!("{}={}", member.name, member.peer_url))
            .collect();
        initial.push(format!("n{n}={url}"));
        let member =
            self.prepare(&format!("n{n}"), addresses, proxy, &initial.join(","), "existing");
        self.members.push(member);
        self.members[n].spawn();
        n
    }

    pub fn member(&mut self, n: usize) -> &mut Server {
        &mut self.members[n]
    }

    /// Kills a member and deletes its data directory.
    pub fn wipe(&mut self, n: usize) {
        self.members[n].kill();
        std::fs::remove_dir_all(self.members[n].data_dir()).unwrap();
    }

    /// Returns the number of members, running or not.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns the indexes of the running members.
    pub fn running(&self) -> Vec<usize> {
        (0..self.len()).filter(|&n| self.members[n].is_running()).collect()
    }

    /// Returns a new client for a member.
    pub fn client(&self, n: usize) -> Client {
        Client::new(self.members[n].client_addr())
    }

    /// Calls `check` with new connections to member `n` until it returns `Some`. Panics after
    /// [`SETTLE`].
    pub fn eventually<T>(&self, n: usize, mut check: impl FnMut(&mut Client) -> Option<T>) -> T {
        let response = poll(SETTLE, || check(&mut self.client(n)));
        response.unwrap_or_else(|| panic!("n{n} did not respond as expected within {SETTLE:?}"))
    }

    pub fn members_at(&self, n: usize) -> Vec<ListedMember> {
        let response = self.eventually(n, |client| client.get("/v2/members").ok());
        let json = Json::parse(response.text().trim_end()).expect("JSON");
        let Some(Json::Array(members)) = json.get("members") else { panic!("no members") };
        members.iter().map(ListedMember::of).collect()
    }

    /// Returns a member's ID in hexadecimal.
    pub fn id(&self, n: usize) -> String {
        let via = self.running()[0];
        let name = format!("n{n}");
        let id = poll(SETTLE, || {
            let listed = self.members_at(via);
            listed.into_iter().find(|member| member.name == name).map(|member| member.id)
        });
        id.unwrap_or_else(|| panic!("no member is named {name}"))
    }

    /// Waits until all members in `among` agree that one of them is the leader, and returns it.
    pub fn leader_among(&self, among: &[usize]) -> usize {
        agreed_leader(among, |n, target| Some(self.client(n).get(target).ok()?.text()))
    }

    /// Waits until all running members agree on the leader, and returns it.
    pub fn leader(&self) -> usize {
        self.leader_among(&self.running())
    }

    /// Runs a client command with these members as its endpoints.
    pub fn command(&self, members: &[usize], arguments: &[&str]) -> Output {
        let endpoints: Vec<_> =
            members.iter().map(|&n| self.client(n).addr().to_string()).collect();
        let mut command = Command::new(env!("CARGO_BIN_EXE_callboard"));
        command.env_clear().args(["--endpoints", &endpoints.join(",")]).args(arguments);
        command.output().unwrap()
    }

    /// Cuts the links between a member and all others, in both directions.
    pub fn isolate(&self, n: usize) {
        let (own, others) = (self.id(n), (0..self.len()).filter(|&other| other != n));
        for other in others.map(|other| self.id(other)).collect::<Vec<_>>() {
            self.links.cut(&own, &other);
            self.links.cut(&other, &own);
        }
    }

    /// Writes a key through member `n`, and retries until that succeeds.
    pub fn put(&self, n: usize, key: &str, value: &str) -> Response {
        self.eventually(n, |client| {
            let response = client.put(key, &[("value", value)]).ok()?;
            matches!(response.status(), 200 | 201).then_some(response)
        })
    }

    /// Returns the value of a key, using a linearizable read.
    pub fn get(&self, n: usize, key: &str) -> Option<String> {
        let response = self.eventually(n, |client| {
            let response = client.get(&format!("/v2/keys{key}?quorum=true")).ok()?;
            matches!(response.status(), 200 | 404).then_some(response)
        });
        value_of(&response)
    }

    /// Waits until local reads of all running members return the same complete keyspace, and
    /// returns it.
    pub fn agree(&self) -> String {
        let same = poll(SETTLE, || {
            let shown = self.running().into_iter().map(|n| {
                let response = self.client(n).get("/v2/keys/?recursive=true&sorted=true").ok()?;
                Some((response.header("X-Etcd-Index")?.to_owned(), response.text()))
            });
            let shown: Option<Vec<_>> = shown.collect();
            let shown = shown?;
            shown.windows(2).all(|pair| pair[0] == pair[1]).then(|| shown[0].1.clone())
        });
        same.expect("all members return the same keyspace")
    }

    /// Returns the `initial-cluster` value of the founding members.
    pub fn initial_cluster(&self) -> &str {
        &self.initial_members
    }
}

/// Returns the value in a `/v2/keys` response.
pub fn value_of(response: &Response) -> Option<String> {
    let json = Json::parse(response.text().trim_end())?;
    json.get("node")?.get("value")?.as_str().map(str::to_owned)
}

/// A member as `/v2/members` lists it.
#[derive(Clone, Debug)]
pub struct ListedMember {
    /// The member ID in hexadecimal.
    pub id: String,
    /// Empty until the member has started.
    pub name: String,
    /// The first peer URL.
    pub peer_url: String,
}

impl ListedMember {
    fn of(json: &Json) -> ListedMember {
        let text = |name| json.get(name).and_then(Json::as_str).unwrap_or_default().to_owned();
        let peer_url = match json.get("peerURLs") {
            Some(Json::Array(urls)) => urls.first().and_then(Json::as_str).unwrap_or_default(),
            _ => "",
        };
        ListedMember { id: text("id"), name: text("name"), peer_url: peer_url.to_owned() }
    }
}

/// Waits until all members in `among` agree that one of them is the leader, and returns it. `get`
/// requests a path from a member.
pub fn agreed_leader(among: &[usize], get: impl Fn(usize, &str) -> Option<String>) -> usize {
    let leader = poll(SETTLE, || {
        let named = among.iter().map(|&n| {
            let json = Json::parse(get(n, "/v2/members/leader")?.trim_end())?;
            json.get("name")?.as_str()?.strip_prefix('n')?.parse().ok()
        });
        let named: Option<Vec<usize>> = named.collect();
        let named = named?;
        let first = *named.first()?;
        (among.contains(&first) && named.iter().all(|&n| n == first)).then_some(first)
    });
    leader.expect("all members name the same leader")
}
