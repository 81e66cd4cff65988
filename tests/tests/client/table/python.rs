//! The calls of the table, made by the Python client in a process of its own.

use std::path::Path;

use rondo_tests::{Child, command, eventually, request, workspace};
use serde_json::{Value, json};

use crate::client::SOON;

pub(super) struct Python {
    url: String,
    _process: Child,
}

impl Python {
    pub(super) fn start(folder: &Path, ca_file: &Path) -> Self {
        let (package, venv) =
            (workspace().join("node/client/python"), Path::new(env!("CARGO_TARGET_TMPDIR")).join("python"));
        let (pip, log) = (venv.join("bin/pip"), folder.join("python.log"));
        assert!(
            pip.exists() || command("python3".as_ref()).args(["-m", "venv"]).arg(&venv).status().unwrap().success()
        );
        let install =
            "install --quiet --disable-pip-version-check --constraint tests/requirements.txt httptools httpx xxhash";
        assert!(command(&pip).current_dir(&package).args(install.split(' ')).status().unwrap().success());
        let mut python = command(&venv.join("bin/python"));
        python
            .current_dir(package)
            .args(["-B", "tests/table.py"])
            .env("PYTHONPATH", "src")
            .env("RONDO_CA_FILE", ca_file);
        let _process = Child::spawn(python, &log);
        let url = eventually(SOON, "the address of the Python process", || {
            let text = std::fs::read_to_string(&log).unwrap();
            text.strip_suffix('\n').filter(|url| url.starts_with("http://")).map(String::from).ok_or(text)
        });
        Self { url, _process }
    }

    pub(super) fn call(&self, endpoints: &str, lines: &[Value]) -> Vec<Value> {
        let asked = request("POST", &self.url).body(json!([endpoints, lines]).to_string());
        serde_json::from_value(asked.patience(3 * SOON).send().expect(200).json()).unwrap()
    }
}
