//! Starts the driver of the Python client.

use std::path::Path;

use rondo_tests::{command, workspace};

use super::drivers::Driver;

pub(super) fn start(folder: &Path, ca_file: &Path) -> Driver {
    let (package, venv) =
        (workspace().join("node/client/python"), Path::new(env!("CARGO_TARGET_TMPDIR")).join("python"));
    let pip = venv.join("bin/pip");

    // The environment links to the Python that made it, which may have been a temporary one.
    if !pip.exists() || !venv.join("bin/python").exists() {
        assert!(command("python3".as_ref()).args(["-m", "venv", "--clear"]).arg(&venv).status().unwrap().success());
    }

    let install =
        "install --quiet --disable-pip-version-check --constraint tests/requirements.txt aiohttp httpx xxhash";
    assert!(command(&pip).current_dir(&package).args(install.split(' ')).status().unwrap().success());
    let mut python = command(&venv.join("bin/python"));
    python.current_dir(package).args(["-B", "tests/table.py"]).env("PYTHONPATH", "src").env("RONDO_CA_FILE", ca_file);
    Driver::start(python, &folder.join("python.log"))
}
