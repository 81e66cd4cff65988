//! Clients in other languages. Each runs in a process of its own, which prints its address. It takes a POST with endpoints
//! and lines, and answers with the results. Each call gets a new client, unless its line names a `session`.

use std::path::{Path, PathBuf};
use std::process::Command;

use rondo_tests::{Child, command, eventually, request, workspace};
use serde_json::{Value, json};

use crate::client::SOON;

pub(super) struct Driver {
    url: String,
    _process: Child,
}

impl Driver {
    pub(super) fn start(program: Command, log: &Path) -> Self {
        let _process = Child::spawn(program, log);
        let url = eventually(SOON, "the address of a driver", || {
            let text = std::fs::read_to_string(log).unwrap();
            text.strip_suffix('\n').filter(|url| url.starts_with("http://")).map(String::from).ok_or(text)
        });
        Self { url, _process }
    }

    pub(super) fn call(&self, path: &str, endpoints: &str, lines: &[Value]) -> Vec<Value> {
        let asked = request("POST", &format!("{}{path}", self.url)).body(json!([endpoints, lines]).to_string());
        serde_json::from_value(asked.patience(3 * SOON).send().expect(200).json()).unwrap()
    }
}

fn build(program: &mut Command) {
    let output = program.output().unwrap_or_else(|error| panic!("{program:?}: {error}"));
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{program:?}: {}", String::from_utf8_lossy(&said));
}

/// Returns the script of the driver.
pub(super) fn build_typescript(folder: &Path) -> PathBuf {
    let (package, built) = (workspace().join("node/client/typescript"), folder.join("typescript"));
    build(command("tsc".as_ref()).current_dir(&package).arg("--outDir").arg(built.join("dist")));
    // Within a copy of the package, the driver can import it by its name.
    std::fs::copy(package.join("package.json"), built.join("package.json")).unwrap();
    std::fs::copy(package.join("tests/table.js"), built.join("table.js")).unwrap();
    built.join("table.js")
}

pub(super) fn node(program: &Path, script: &Path, ca_file: &Path, log: &Path) -> Driver {
    let mut node = command(program);
    node.arg(script).env("NODE_EXTRA_CA_CERTS", ca_file);
    Driver::start(node, log)
}

pub(super) fn go(folder: &Path, ca_file: &Path) -> Driver {
    let built = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("go-table");
    let mut go = command("go".as_ref());
    go.current_dir(workspace().join("node/client/go")).env("CGO_ENABLED", "0");
    build(go.args(["build", "-buildvcs=false", "-o"]).arg(&built).arg("./internal/table"));
    let mut driver = command(&built);
    driver.env("SSL_CERT_FILE", ca_file);
    Driver::start(driver, &folder.join("go.log"))
}
