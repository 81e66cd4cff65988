//! Terraform and OpenTofu keep their states in Rondo: the protocol with plain HTTP, and both programs with the blocks
//! of docs/guides/terraform.md.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rondo_tests::{Answer, Child, Cluster, Ended, Node, Shared, command, eventually, holds, request, workspace};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();

/// Longest run of Terraform, and longest wait for its lock.
const PATIENCE: Duration = Duration::from_secs(120);

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| {
        let cluster = Cluster::start(3);
        ["infra", "short"].iter().for_each(|bucket| cluster.make_linearizable(bucket));
        cluster
    })
}

/// Sends a request about a state of the bucket `infra`. `name` can end with a query.
fn send(node: &Node, method: &str, name: &str, body: impl ToString) -> Answer {
    let sent = request(method, &node.url(&format!("/v1/terraform/infra/{name}")));
    sent.header("Content-Type", "application/json").body(body.to_string()).send()
}

/// What a client says about itself.
fn client(id: &str) -> Value {
    json!({"ID": id, "Operation": "OperationTypeApply", "Info": "", "Who": format!("{id}@host"), "Version": "1.11.4",
        "Created": "2026-01-31T12:00:00.5Z", "Path": ""})
}

/// Checks that a client was refused because `holder` has the lock, or because no client has it.
#[track_caller]
fn is_refused(answer: Answer, holder: Option<&str>) {
    let problem = answer.problem(423);
    assert_eq!(problem["type"], "urn:rondo:problem:locked", "{problem}");
    for (name, value) in client(holder.unwrap_or_default()).as_object().unwrap() {
        assert_eq!(problem.get(name), holder.map(|_| value), "{name} of {problem}");
    }
}

#[test]
fn only_the_client_with_the_lock_stores_a_state() {
    const NAME: &str = "a/network";
    let cluster = cluster();
    let [one, two, three] = [0, 1, 2].map(|index| &cluster[index]);
    send(one, "GET", NAME, "").problem(404);
    send(one, "LOCK", NAME, client("ann")).expect(200);
    // The client repeats the request if the response was lost.
    send(two, "LOCK", NAME, client("ann")).expect(200);
    is_refused(send(two, "LOCK", NAME, client("bob")), Some("ann"));

    send(three, "POST", &format!("{NAME}?ID=ann"), "{\"serial\":1}").expect(200);
    for (method, name) in
        [("POST", "a/network?ID=bob"), ("POST", NAME), ("DELETE", "a/network?ID=bob"), ("DELETE", NAME)]
    {
        is_refused(send(one, method, name, "{}"), Some("ann"));
    }
    is_refused(send(two, "UNLOCK", NAME, client("bob")), Some("ann"));
    for node in cluster.nodes() {
        let state = send(node, "GET", NAME, "").expect(200);
        assert_eq!((state.text().as_str(), state.header("Content-Type")), ("{\"serial\":1}", Some("application/json")));
        assert_eq!(send(node, "GET", "a/network.tflock", "").expect(200).json(), client("ann"));
    }

    send(three, "UNLOCK", NAME, client("ann")).expect(200);
    send(one, "UNLOCK", NAME, client("ann")).expect(200);
    send(one, "GET", "a/network.tflock", "").problem(404);
    is_refused(send(one, "POST", &format!("{NAME}?ID=ann"), "{}"), None);
    // A client that does not lock.
    send(two, "POST", NAME, "{\"serial\":2}").expect(200);
    assert_eq!(cluster[0].object("GET", "infra", NAME).send().expect(200).text(), "{\"serial\":2}");
    send(three, "DELETE", NAME, "").expect(200);
    send(one, "DELETE", NAME, "").expect(200);
    send(two, "GET", NAME, "").problem(404);
}

/// Terraform sends nothing in `force-unlock`, and OpenTofu the ID that the user has entered.
#[test]
fn a_forced_unlock_removes_any_lock_or_the_one_that_it_names() {
    let cluster = cluster();
    send(&cluster[0], "LOCK", "forced", client("ann")).expect(200);
    is_refused(send(&cluster[1], "UNLOCK", "forced", json!({"ID": "bob", "Who": ""})), Some("ann"));
    send(&cluster[1], "UNLOCK", "forced", json!({"ID": "ann", "Who": ""})).expect(200);
    send(&cluster[2], "LOCK", "forced", client("bob")).expect(200);
    request("UNLOCK", &cluster[0].url("/v1/terraform/infra/forced")).chunked(std::io::empty()).send().expect(200);
    send(&cluster[1], "LOCK", "forced", client("ann")).expect(200);
    is_refused(send(&cluster[2], "POST", "forced?ID=bob", "{}"), Some("ann"));
}

#[test]
fn what_is_no_request_of_terraform_is_refused() {
    let cluster = cluster();
    let node = &cluster[0];
    for lock in ["", "{}", "[]", "x", "{\"ID\":\"\"}"] {
        send(node, "LOCK", "bad", lock).problem(400);
    }
    send(node, "POST", "bad", "").problem(400);
    assert_eq!(send(node, "POST", "bad?colour=red", "{}").problem(400)["parameter"], "colour");
    assert_eq!(send(node, "LOCK", "bad?ID=ann", client("ann")).problem(400)["parameter"], "ID");
    let conditional = request("POST", &node.url("/v1/terraform/infra/bad")).header("If-Match", "*").send();
    assert_eq!(conditional.problem(400)["parameter"], "If-Match");
    send(node, "POST", &"x".repeat(1_018), "{}").problem(414);
    send(node, "POST", ".tflock", client("ann")).problem(400);
    request("GET", &node.url("/v1/terraform/infra")).send().problem(404);
    send(node, "GET", "bad", "").problem(404);
}

/// A state that vanished would make Terraform create everything again.
#[test]
fn a_state_does_not_expire_with_its_bucket() {
    let cluster = cluster();
    request("PUT", &cluster[0].url("/v1/buckets/short")).body("{\"ttl\":\"1h\"}").send().expect(200);
    let url = cluster[0].url("/v1/terraform/short/network");
    request("LOCK", &url).body(client("ann").to_string()).send().expect(200);
    request("POST", &format!("{url}?ID=ann")).body("{}").send().expect(200);
    for key in ["network", "network.tflock"] {
        assert_eq!(cluster[0].object("GET", "short", key).send().expect(200).header("Rondo-Expires"), None);
    }
}

/// Each client adds 1 to a number in the state. If two of them had the lock at the same time, an addition would be lost.
#[test]
fn clients_of_all_nodes_take_turns() {
    const CLIENTS: usize = 6;
    const TURNS: usize = 5;
    let cluster = cluster();
    let read = |node: &Node| send(node, "GET", "number", "").json().as_u64().unwrap_or_default();
    let add = |node: &Node, id: &str| {
        eventually(PATIENCE, "the lock", || {
            let locked = send(node, "LOCK", "number", client(id)).expect_any(&[200, 423]);
            holds(locked.status == 200, || locked.text())
        });
        send(node, "POST", &format!("number?ID={id}"), read(node) + 1).expect(200);
        send(node, "UNLOCK", "number", client(id)).expect(200);
    };
    thread::scope(|scope| {
        for index in 0..CLIENTS {
            let (node, add) = (&cluster[index % 3], &add);
            scope.spawn(move || (0..TURNS).for_each(|turn| add(node, &format!("{index}-{turn}"))));
        }
    });
    assert_eq!(read(&cluster[0]), (CLIENTS * TURNS) as u64);
}

/// `force-unlock` gives the lock of a client that is still uploading to another one. Either the second client reads
/// the upload of the first one, or the first one gets an error. Its upload never replaces that of the second one.
#[test]
fn an_upload_that_lost_its_lock_does_no_harm() {
    const ROUNDS: usize = 60;
    let cluster = cluster();
    let mut refused = 0;
    for round in 0..ROUNDS {
        let (old, new) = (format!("old-{round}"), format!("new-{round}"));
        let node = |offset: usize| &cluster[(round + offset) % 3];
        // Large, so that the write takes longer than the requests of the other client.
        let large = json!(old.repeat(200_000));
        send(node(0), "LOCK", "lost", client(&old)).expect(200);
        thread::scope(|scope| {
            let upload = scope.spawn(|| send(node(0), "POST", &format!("lost?ID={old}"), &large));
            // The lock is lost at different moments of the upload.
            (0..round % 4).for_each(|_| drop(send(node(1), "GET", "lost", "")));
            send(node(1), "UNLOCK", "lost", "").expect(200);
            send(node(2), "LOCK", "lost", client(&new)).expect(200);
            let seen = send(node(1), "GET", "lost", "").json();
            send(node(2), "POST", &format!("lost?ID={new}"), json!(new)).expect(200);
            let uploaded = upload.join().unwrap().expect_any(&[200, 423]);
            assert!(
                uploaded.status == 423 || seen == large,
                "round {round}: an upload succeeded, and the next client did not read it"
            );
            refused += usize::from(uploaded.status == 423);
        });
        let left = send(node(0), "GET", "lost", "").json();
        assert!(left == json!(new), "round {round}: the upload without a lock has replaced the other one");
        send(node(0), "UNLOCK", "lost", client(&new)).expect(200);
    }
    println!("{refused} of {ROUNDS} uploads lost their lock");
}

/// A person with a configuration, and Terraform or OpenTofu to apply it.
struct Person {
    program: &'static str,
    directory: PathBuf,
}

/// The provisioner runs until the file `closed` is gone. So a test decides how long an apply has the lock.
const RESOURCE: &str = r#"
variable "colour" {
  default = ""
}
resource "terraform_data" "house" {
  triggers_replace = var.colour
  provisioner "local-exec" {
    command = "while [ -e closed ]; do sleep 0.1; done"
  }
}
"#;

impl Person {
    /// Connects a new configuration to a node. `backend` is a block of the documentation.
    fn new(program: &'static str, directory: PathBuf, backend: &str, node: &Node) -> Self {
        fs::create_dir(&directory).unwrap();
        let backend = backend.replace("127.0.0.1:7700", &node.client_addr().to_string());
        fs::write(directory.join("main.tf"), backend + RESOURCE).unwrap();
        fs::write(directory.join("settings"), "").unwrap();
        let person = Self { program, directory };
        person.succeeds(&["init"]);
        person
    }

    fn log(&self) -> PathBuf {
        self.directory.join("log")
    }

    fn start(&self, arguments: &[&str]) -> Child {
        let _ = fs::remove_file(self.log());
        let mut command = command(Path::new(self.program));
        command.args(arguments).current_dir(&self.directory).env("TF_CLI_CONFIG_FILE", self.directory.join("settings"));
        // Otherwise the program asks its vendor for a newer version.
        command.env("CHECKPOINT_DISABLE", "1").env("TF_IN_AUTOMATION", "1").env("TF_CLI_ARGS", "-no-color");
        Child::spawn(command, &self.log())
    }

    fn run(&self, arguments: &[&str]) -> (Ended, String) {
        let ended = self.start(arguments).wait(PATIENCE);
        (ended, fs::read_to_string(self.log()).unwrap())
    }

    #[track_caller]
    fn succeeds(&self, arguments: &[&str]) -> String {
        let (ended, said) = self.run(arguments);
        assert!(ended.success(), "{} {arguments:?}: {ended}\n{said}", self.program);
        said
    }

    /// Checks that an apply fails because the client with this ID has the lock.
    #[track_caller]
    fn is_locked_out(&self, id: &str) {
        let (ended, said) = self.run(&["apply", "-auto-approve"]);
        assert!(!ended.success() && said.contains("Error acquiring the state lock") && said.contains(id), "{said}");
    }

    /// Begins an apply that keeps the lock until [`open`](Self::open). Returns the process and the ID of its lock.
    #[track_caller]
    fn begins(&self, colour: &str, node: &Node) -> (Child, String) {
        fs::write(self.directory.join("closed"), "").unwrap();
        let apply = self.start(&["apply", "-auto-approve", "-var", &format!("colour={colour}")]);
        let lock = eventually(PATIENCE, "a lock", || {
            let lock = send(node, "GET", "network.tflock", "");
            holds(lock.status == 200, || fs::read_to_string(self.log()).unwrap()).map(|()| lock.json())
        });
        (apply, lock["ID"].as_str().unwrap().to_owned())
    }

    fn open(&self) {
        fs::remove_file(self.directory.join("closed")).unwrap();
    }
}

#[test]
#[cfg_attr(not(has = "terraform"), ignore = "needs terraform")]
fn people_share_a_state_with_terraform() {
    people_share_a_state_as_documented("terraform");
}

#[test]
#[cfg_attr(not(has = "tofu"), ignore = "needs tofu")]
fn people_share_a_state_with_tofu() {
    people_share_a_state_as_documented("tofu");
}

fn people_share_a_state_as_documented(program: &'static str) {
    let page = fs::read_to_string(workspace().join("docs/guides/terraform.md")).unwrap();
    let blocks: Vec<&str> = page.split("```hcl\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert_eq!(blocks.len(), 2, "a block without a test, or a test without a block");
    let cluster = Cluster::for_faults(3).start();
    cluster.make_linearizable("infra");
    // Ann locks with LOCK and UNLOCK, and Bob with POST and DELETE.
    let person =
        |name: &str, index: usize| Person::new(program, cluster.directory().join(name), blocks[index], &cluster[index]);
    let (ann, bob) = (person("ann", 0), person("bob", 1));
    ann.succeeds(&["apply", "-auto-approve", "-var", "colour=red"]);
    let changed = bob.succeeds(&["apply", "-auto-approve", "-var", "colour=green"]);
    assert!(changed.contains("1 added, 0 changed, 1 destroyed"), "{changed}");
    ann.succeeds(&["plan", "-detailed-exitcode", "-var", "colour=green"]);

    let (mut apply, id) = ann.begins("blue", &cluster[2]);
    bob.is_locked_out(&id);
    ann.open();
    assert!(apply.wait(PATIENCE).success(), "{}", fs::read_to_string(ann.log()).unwrap());
    bob.succeeds(&["plan", "-detailed-exitcode", "-var", "colour=blue"]);

    let (mut apply, id) = ann.begins("black", &cluster[2]);
    apply.kill();
    ann.open();
    bob.is_locked_out(&id);
    bob.succeeds(&["force-unlock", "-force", &id]);
    bob.succeeds(&["apply", "-auto-approve", "-var", "colour=white"]);
    ann.succeeds(&["destroy", "-auto-approve"]);
    let state = send(&cluster[2], "GET", "network", "").expect(200).json();
    assert_eq!(state["resources"], json!([]), "{state}");
    send(&cluster[2], "GET", "network.tflock", "").problem(404);
}
