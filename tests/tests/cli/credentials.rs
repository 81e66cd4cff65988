//! Long commands go on while their token file and their CA file are replaced.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::sync::Arc;

use rondo_tests::{Cluster, eventually, holds, own_ip, rondo};
use tempfile::TempDir;

use super::shell::{Machine, SOON, Shell};

/// One node with TLS and access tokens, and a shell whose clients have the files `token` and `ca.pem`.
struct Secured {
    shell: Shell,
    /// The files of the node.
    folder: TempDir,
    variables: String,
}

impl Secured {
    fn start() -> Self {
        let (folder, ip) = (tempfile::tempdir().unwrap(), own_ip());
        let file = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
        rondo(["cert", "--dir", &file(""), &format!("n1,{ip}")]).run().expect(0);
        rondo(["cert", "--dir", &file("new"), &format!("n1,{ip}")]).run().expect(0);
        rondo(["config", "secret", &file("secret")]).run().expect(0);
        let builder = Cluster::builder(1).at(ip).env("RONDO_N", 1).env("RONDO_REQUIRE_TOKENS", true);
        let builder = builder.env("RONDO_TLS_CERT_FILE", file("n1.pem")).env("RONDO_TLS_KEY_FILE", file("n1-key.pem"));
        let cluster = builder.arguments(&["--cluster-secret-file", &file("secret")]).bind();
        let variables = format!("export RONDO_ENDPOINT=https://{} NODE={}", cluster[0].client_addr(), file(""));
        let secured = Self { shell: Shell::at(Arc::new(cluster)), folder, variables };
        secured.wait_until_ready("$NODE/ca.pem");
        secured.administer("cp $NODE/ca.pem . && rondo token create first --scope read,write >token");
        secured
    }

    fn wait_until_ready(&self, ca_file: &str) {
        let line = format!("{}; rondo status --ready --ca-file {ca_file} >/dev/null; echo $?", self.variables);
        eventually(SOON, "the node to be ready", || holds(self.shell.run(&line) == "0\n", String::new));
    }

    /// Runs a line with the cluster secret.
    #[track_caller]
    fn administer(&self, line: &str) -> String {
        let files = "RONDO_CA_FILE=$NODE/ca.pem RONDO_CLUSTER_SECRET_FILE=$NODE/secret";
        self.shell.run(&format!("{}; export {files}; {line}", self.variables))
    }

    fn of_client(&self, line: &str) -> String {
        format!("{} RONDO_CA_FILE=ca.pem RONDO_TOKEN_FILE=token; {line}", self.variables)
    }

    fn begin(&self, machine: usize, line: &str) -> Machine {
        self.shell.start(machine, &self.of_client(line))
    }

    /// Loads a value through the pipe of a running `rondo load`, and waits until `follow` and `watch` have it.
    #[track_caller]
    fn arrives(&self, load: &Machine, value: &str) {
        load.types(&format!("{{\"key\":\"shop\",\"value\":\"{value}\"}}\n"));
        self.shell.shows("copy", value);
        self.shell.shows("output-1", value);
    }

    fn restart_with_new_ca(&mut self) {
        for name in ["ca.pem", "n1.pem", "n1-key.pem"] {
            fs::copy(self.folder.path().join("new").join(name), self.folder.path().join(name)).unwrap();
        }
        let node = &mut Arc::get_mut(&mut self.shell.cluster).unwrap().nodes_mut()[0];
        node.kill();
        node.start();
        self.wait_until_ready("$NODE/ca.pem");
    }
}

#[test]
fn commands_outlast_a_new_token_and_a_new_ca() {
    let mut secured = Secured::start();
    secured.administer("rondo bucket set locks mode=linearizable && rondo bucket set settings keep_changes=1h");
    let mut lock = secured.begin(2, "rondo lock leader --ttl 5m -- sh -c 'echo held; read line'");
    let _follow = secured.begin(0, "rondo follow settings/shop copy");
    let _watch = secured.begin(1, "rondo watch settings --after 0 --values --output json");
    let mut load = secured.begin(3, "rondo load - --bucket settings");
    secured.shell.shows("output-2", "held");
    // The id 0 is too old, so the watch begins with a gap. A write before that would get no event.
    secured.shell.shows("output-1", "gap");
    secured.arrives(&load, "at first");

    secured.administer("rondo token create second --scope read,write >second && head -c 20 second >token");
    secured.arrives(&load, "with half a token");
    secured.administer("cp second token && rondo token revoke first");
    secured.arrives(&load, "with the second token");
    lock.types("\n");
    lock.ends_with(0);
    // The lock was released with the new token.
    secured.administer("rondo lock leader -- true");

    secured.restart_with_new_ca();
    // The first report can be from the time when the node was down. The next one comes 30 s later.
    eventually(2 * SOON, "a report of the certificate", || {
        let errors = secured.shell.file("errors-0");
        let is_report = |line: &str| line.contains("no changes will arrive") && line.contains("certificate");
        holds(errors.lines().any(is_report), || errors.clone())
    });
    secured.administer("cp $NODE/ca.pem ca.pem");
    secured.arrives(&load, "with the new CA");
    load.types("no record\n");
    load.ends_with(1);
    secured.shell.shows("errors-3", "stopped after 4 records");
}

#[test]
fn a_lock_that_is_lost_names_the_cause() {
    let secured = Secured::start();
    secured.administer("rondo bucket set locks mode=linearizable");
    for (name, mishap, cause) in
        [("one", "del locks/one", "changed or deleted"), ("other", "token revoke first", "token")]
    {
        let mut lock = secured.begin(0, &format!("rondo lock {name} --ttl 30 -- sh -c 'echo held; read line'"));
        secured.shell.shows("output-0", "held");
        secured.administer(&format!("rondo {mishap}"));
        lock.ends_with(7);
        let errors = secured.shell.file("errors-0");
        assert!(errors.contains("was lost") && errors.contains(cause), "{errors}");
    }
}

#[test]
#[cfg_attr(not(has = "curl"), ignore = "needs curl")]
fn the_script_for_curl_has_the_credentials_and_status_names_a_token_that_expires() {
    let secured = Secured::start();
    let run = |line: &str| secured.shell.run(&secured.of_client(line));
    run("request.sh PUT b/k -d value");
    assert_eq!(run("RONDO_TOKEN=$(cat token) RONDO_TOKEN_FILE= request.sh GET b/k"), "value");
    secured.shell.fails(1, &secured.of_client("RONDO_TOKEN_FILE= request.sh GET b/k"));

    secured.administer("rondo token create unused --expires 1s && rondo token create checkout --expires 1s >brief");
    let status = eventually(SOON, "a warning", || {
        run("rondo get b/k --token-file brief || true");
        let status = secured.administer("rondo status || true");
        holds(status.contains("token checkout is in use"), || status.clone()).map(|()| status)
    });
    assert!(!status.contains("unused"), "{status}");
    let of_other = run("rondo status || true");
    assert!(of_other.contains("an access token that is in use") && !of_other.contains("checkout"), "{of_other}");
}
