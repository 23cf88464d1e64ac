//! A cluster of real processes on loopback, whose members can be killed, stopped, isolated and
//! replaced.

use std::ops::{Deref, DerefMut};
use std::process::{Command, Output};
use std::time::Duration;

use crate::clock::poll;
use crate::http::{Client, Request, Response};
use crate::json::Json;
use crate::links::Links;
use crate::programs;
use crate::server::{Server, initial_cluster};

/// The timeout for an election, catch-up or convergence. It is generous because the machine may be
/// busy.
pub const SETTLE: Duration = Duration::from_secs(30);

/// A cluster, which dereferences to its members. They are numbered from 0, and the methods that find
/// IDs and leaders expect member `n` to be named `n<n>`.
pub struct Cluster {
    members: Vec<Server>,
    /// The network between the members that [`Cluster::stopped`] and [`Cluster::join`] create.
    pub links: Links,
    /// The additional flags of those members.
    flags: Vec<String>,
    /// The `initial-cluster` value of the founding members.
    initial_members: String,
}

impl Cluster {
    /// Starts a new cluster of `size` members and waits until each is ready.
    pub fn start(size: usize, flags: &[&str]) -> Cluster {
        Cluster::stopped(size, flags).started()
    }

    /// Configures a new cluster of `size` members without starting them.
    pub fn stopped(size: usize, flags: &[&str]) -> Cluster {
        let links = Links::default();
        let cluster = Cluster::founded_by((0..size).map(|n| behind_proxy(n, &links)));
        let members = cluster.members.into_iter();
        let members =
            members.map(|it| it.with(["--initial-cluster-state=new"]).with(flags)).collect();
        Cluster {
            members,
            links,
            flags: flags.iter().map(ToString::to_string).collect(),
            ..cluster
        }
    }

    /// Configures a new cluster of these members, by adding `--initial-cluster` to their flags.
    pub fn founded_by(members: impl IntoIterator<Item = Server>) -> Cluster {
        let members: Vec<Server> = members.into_iter().collect();
        let flag = format!("--initial-cluster={}", initial_cluster(&members));
        Cluster::of(members.into_iter().map(|member| member.with([&flag])))
    }

    /// Groups members whose flags are complete.
    pub fn of(members: impl IntoIterator<Item = Server>) -> Cluster {
        let members: Vec<Server> = members.into_iter().collect();
        let initial_members = initial_cluster(&members);
        Cluster { members, links: Links::default(), flags: Vec::new(), initial_members }
    }

    /// Starts all members and waits until each is ready.
    #[must_use]
    pub fn started(mut self) -> Cluster {
        self.iter_mut().for_each(Server::spawn);
        self.iter_mut().for_each(Server::wait_ready);
        self
    }

    pub fn into_members(self) -> Vec<Server> {
        self.members
    }

    /// Starts a member that has been added to the cluster, and returns its number.
    pub fn spawn_added(&mut self, mut member: Server) -> usize {
        member.spawn();
        self.members.push(member);
        self.members.len() - 1
    }

    /// Adds a member through member `via`, starts it with an empty directory and returns its
    /// number. `body` is appended to the request's JSON after the peer URL, such as
    /// `,"isLearner":true`.
    pub fn join(&mut self, via: usize, body: &str) -> usize {
        let n = self.members.len();
        let member = behind_proxy(n, &self.links);
        let url = member.peer_url();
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
        let initial = format!("--initial-cluster={}", initial.join(","));
        let member = member.with([&initial, "--initial-cluster-state=existing"]).with(&self.flags);
        self.spawn_added(member)
    }

    /// Adds a replica through member `via` without starting it, and returns its number. Its
    /// `initial-cluster` lists only the founders and itself.
    pub fn add_replica(&mut self, via: usize, flags: &[&str]) -> usize {
        let n = self.members.len();
        let member = behind_proxy(n, &self.links);
        let urls = format!("--peer-urls={}", member.peer_url());
        let add = || self.command(&[via], &["member", "add", "r", "--replica", &urls]);
        poll(SETTLE, || add().status.success().then_some(())).expect("the replica is added");
        let initial =
            format!("--initial-cluster={},n{n}={}", self.initial_members, member.peer_url());
        let member = member.with([&initial, "--initial-cluster-state=existing"]);
        self.members.push(member.with(&self.flags).with(flags));
        n
    }

    /// Like [`Cluster::add_replica`], but also waits until the replica is ready.
    pub fn start_replica(&mut self, via: usize, flags: &[&str]) -> usize {
        let n = self.add_replica(via, flags);
        self.members[n].spawn();
        self.members[n].wait_ready();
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

    /// Like [`Self::wipe`], but also deletes the record that the member has been part of a cluster.
    pub fn lose_host(&mut self, n: usize) {
        self.wipe(n);
        std::fs::remove_file(self.members[n].data_dir().with_extension("founded")).unwrap();
    }

    /// Returns the indexes of the running members.
    pub fn running(&self) -> Vec<usize> {
        (0..self.len()).filter(|&n| self.members[n].is_running()).collect()
    }

    /// Returns a new client for a member.
    pub fn client(&self, n: usize) -> Client {
        self.members[n].client()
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
        let leader = poll(SETTLE, || {
            let named = among.iter().map(|&n| {
                let json =
                    Json::parse(self.client(n).get("/v2/members/leader").ok()?.text().trim_end())?;
                json.get("name")?.as_str()?.strip_prefix('n')?.parse().ok()
            });
            let named: Option<Vec<usize>> = named.collect();
            let named = named?;
            let first = *named.first()?;
            (among.contains(&first) && named.iter().all(|&n| n == first)).then_some(first)
        });
        leader.expect("all members name the same leader")
    }

    /// Waits until all running members agree on the leader, and returns it.
    pub fn leader(&self) -> usize {
        self.leader_among(&self.running())
    }

    /// Runs a client command with these members as its endpoints.
    pub fn command(&self, members: &[usize], arguments: &[&str]) -> Output {
        let endpoints: Vec<_> =
            members.iter().map(|&n| self.client(n).addr().to_string()).collect();
        let mut command = Command::new(programs::callboard());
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

impl Deref for Cluster {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.members
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Server] {
        &mut self.members
    }
}

/// Prepares member `n`, which the others reach through a proxy.
fn behind_proxy(n: usize, links: &Links) -> Server {
    let member = Server::named(&format!("n{n}"));
    let proxy = links.proxy_to(member.peer_addr());
    member.with([format!("--initial-advertise-peer-urls=http://{proxy}")])
}

/// Returns false for the response of a member that is still starting. Without a quorum, that lasts
/// for longer than the request timeout.
pub fn has_started(response: &Response) -> bool {
    response.status() != 503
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
