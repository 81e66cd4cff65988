//! Starts `compose.yaml` as its first lines say.

use std::process::Command;
use std::time::Duration;

use rondo_tests::{TlsClient, eventually, holds, workspace};

use super::engine::{docker, fresh_name, inspect, output_of};
use super::image::image;

const UP: Duration = Duration::from_secs(90);

/// Returns `docker compose`, or the older `docker-compose`, if one of them is installed.
fn program() -> Option<Vec<&'static str>> {
    let runs = |command: &[&str]| {
        let output = Command::new(command[0]).args(&command[1..]).arg("version").output();
        output.is_ok_and(|output| output.status.success())
    };
    [vec!["docker", "compose"], vec!["docker-compose"]].into_iter().find(|command| runs(command))
}

/// A project with ports that the engine chooses. It is removed at the end, with its volumes (Q4).
struct Project {
    program: Vec<&'static str>,
    name: String,
}

impl Project {
    fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(self.program[0]);
        command.args(&self.program[1..]).args(["--project-name", &self.name]).args(arguments);
        command.current_dir(workspace()).env("RONDO_IMAGE", image());
        for port in ["RONDO_PORT_N1", "RONDO_PORT_N2", "RONDO_PORT_N3"] {
            command.env(port, "0");
        }
        let _turn = super::engine::choosing_a_subnet();
        output_of(command.output().unwrap())
    }

    #[track_caller]
    fn up(&self) {
        self.run(&["up", "--detach", "--no-build"]).unwrap();
        for name in ["n1", "n2", "n3"] {
            eventually(UP, "a healthy service", || {
                let state = inspect(&self.container(name))["State"].clone();
                holds(state["Health"]["Status"] == "healthy", || format!("{name}: {state}"))
            });
        }
    }

    #[track_caller]
    fn container(&self, service: &str) -> String {
        self.run(&["ps", "--quiet", service]).unwrap()
    }

    /// Returns a client of this service that trusts the authority.
    #[track_caller]
    fn client(&self, service: &str, authority: &[u8]) -> TlsClient {
        let published = docker(&["port", &self.container(service), "7700/tcp"]);
        assert!(published.starts_with("127.0.0.1:"), "other machines can reach it: {published}");
        TlsClient::new("localhost", published.parse().unwrap(), authority)
    }

    #[track_caller]
    fn authority(&self) -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("ca.pem");
        docker(&["cp", &format!("{}:/etc/rondo/ca.pem", self.container("n1")), file.to_str().unwrap()]);
        std::fs::read(file).unwrap()
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{:?}", self.run(&["logs", "--tail", "40"]));
        }
        if let Err(why) = self.run(&["down", "--volumes", "--timeout", "40"]) {
            eprintln!("left over: {}: {why}", self.name);
        }
    }
}

#[test]
#[ignore = "needs a container engine: make containers"]
fn three_nodes_come_up_and_their_data_survives_down_and_up() {
    rondo_tests::heavy();
    let program = program().expect("docker compose or docker-compose is installed");
    let project = Project { program, name: fresh_name() };
    project.up();
    let authority = project.authority();
    let token = project.run(&["exec", "-T", "n1", "rondo", "token", "create", "me"]).unwrap();
    let ask = |service, method, path| project.client(service, &authority).request(method, path).token(&token);
    let cluster = || ask("n1", "GET", "/v1/cluster").send().expect(200).json();
    // A node is healthy once it reaches a majority.
    let all_are_up_for = |service| {
        eventually(UP, "three members that are up", || {
            let cluster = ask(service, "GET", "/v1/cluster").send().expect(200).json();
            let members = cluster["members"].as_array().unwrap();
            holds(members.len() == 3 && members.iter().all(|member| member["state"] == "up"), || cluster.to_string())
        });
    };
    all_are_up_for("n1");
    let before = cluster();
    project.client("n1", &authority).request("GET", "/v1/kv/fruit/apple").send().expect(401);
    ask("n1", "PUT", "/v1/kv/fruit/apple").w(3).body("red").send().expect(204);

    project.run(&["down", "--timeout", "40"]).unwrap();
    project.up();
    all_are_up_for("n2");
    assert_eq!(cluster()["cluster_id"], before["cluster_id"]);
    assert_eq!(ask("n2", "GET", "/v1/kv/fruit/apple").r(3).send().expect(200).text(), "red");
}
