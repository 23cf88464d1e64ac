//! Three members from `setup`, with the user `web`, which reads `/app/`, and `deploy`, which writes it.

use std::fs;

use test_support::{
    clock::poll,
    process::{Process, WAIT},
};

use super::{Workstation, status_is};

pub struct Site {
    pub station: Workstation,
    members: [Process; 3],
    /// The last part of each member's address.
    hosts: [u8; 3],
    /// The members' URLs. The first leader comes first, so that all clients lose their member with it.
    pub urls: String,
}

impl Site {
    /// Starts the members at `$NET.first_host` and the next two addresses.
    pub fn start(first_host: u8) -> Site {
        let station = Workstation::new();
        let hosts @ [a, b, c] = [0, 1, 2].map(|index| first_host + index);
        station
            .ok(&format!("callboard setup cluster n1=$NET.{a} n2=$NET.{b} n3=$NET.{c} --dir prod"));
        let members = ["n1", "n2", "n3"].map(|name| station.serve(name));
        station.eventually("callboard put /started 1");
        station.ok("callboard setup client web --read /app/");
        station.ok("callboard setup client deploy --write /app/");
        let mut site = Site { station, members, hosts, urls: String::new() };
        let leader = site.leader();
        let url = |offset: usize| format!("https://$NET.{}:2379", hosts[(leader + offset) % 3]);
        site.urls = [0, 1, 2].map(url).join(",");
        site
    }

    fn leader(&self) -> usize {
        let is_leader = |host: &u8| {
            let url = format!("https://$NET.{host}:2379/v2/stats/self");
            let curl = format!("curl -sS -m 5 --cacert prod/client-ca/ca.crt {url}");
            self.station.run(&curl).1.contains("StateLeader")
        };
        poll(WAIT, || self.hosts.iter().position(is_leader)).expect("a leader")
    }

    /// Kills the leader, and returns its index.
    pub fn kill_leader(&mut self) -> usize {
        let leader = self.leader();
        self.members[leader].kill();
        leader
    }

    /// Starts a killed member again, and waits until it is ready.
    pub fn restart(&mut self, index: usize) {
        self.members[index] = self.station.serve(&format!("n{}", index + 1));
        self.station.eventually(&status_is(200, self.hosts[index], "/readyz", ""));
    }

    /// Returns a script that runs a command with only the credentials of `user`.
    pub fn as_user(&self, user: &str, command: &str) -> String {
        let (urls, files) = (&self.urls, format!("prod/users/{user}"));
        format!(
            "export HOME=$HOME/empty CALLBOARD_ENDPOINTS={urls} CALLBOARD_CACERT={files}/ca.crt \
             CALLBOARD_CERT={files}/client.crt CALLBOARD_KEY={files}/client.key; exec {command}"
        )
    }

    pub fn spawn(&self, log: &str, script: &str) -> Process {
        let log = self.station.dir.path().join(log);
        Process::spawn_logged(&mut self.station.command(script), log).terminate_on_drop()
    }

    pub fn write(&self, file: &str, text: &str) {
        fs::write(self.station.dir.path().join(file), text).unwrap();
    }
}
