//! For build scripts: tells the tests what this machine has, as `cfg(has = "shims")`, `cfg(has = "curl")` and so on. A test that
//! needs what is missing is ignored.

const PROGRAMS: [&str; 23] = [
    "bash",
    "curl",
    "dpkg-shlibdeps",
    "fish",
    "flock",
    "go",
    "gzip",
    "helm",
    "jq",
    "kubectl",
    "nginx",
    "node",
    "openssl",
    "prometheus",
    "promtool",
    "python3",
    "script",
    "systemd-analyze",
    "terraform",
    "tofu",
    "tsc",
    "weed",
    "zsh",
];

/// Whether the shims for clocks, disks and names work on this system.
pub(crate) fn shims() -> bool {
    let of_target = |name: &str| std::env::var(format!("CARGO_CFG_TARGET_{name}")).unwrap_or_default();
    of_target("OS") == "linux" && of_target("ARCH") == "x86_64"
}

pub(crate) fn tell_cargo() {
    println!("cargo:rerun-if-env-changed=PATH");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |name: &str| std::env::split_paths(&path).any(|folder| folder.join(name).is_file());
    for (name, is_here) in PROGRAMS.map(|name| (name, is_installed(name))).into_iter().chain([("shims", shims())]) {
        println!("cargo:rustc-check-cfg=cfg(has, values({name:?}))");
        if is_here {
            println!("cargo:rustc-cfg=has={name:?}");
        }
    }
}
