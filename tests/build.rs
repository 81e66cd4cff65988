//! Compiles the shims for clocks, disks and names on systems that support them, and tells the tests what this
//! machine has: `cfg(has = "shims")`, `cfg(has = "curl")` and so on. A test that needs what is missing is ignored.

use std::path::PathBuf;

const PROGRAMS: [&str; 15] = [
    "bash",
    "curl",
    "fish",
    "flock",
    "gzip",
    "helm",
    "jq",
    "kubectl",
    "nginx",
    "openssl",
    "script",
    "terraform",
    "tofu",
    "weed",
    "zsh",
];

fn main() {
    const SHIMS: [(&str, &str); 3] =
        [("src/clock/shim.c", "clock.so"), ("src/disk/shim.c", "shim.so"), ("src/names/shim.c", "names.so")];
    let of_target = |name: &str| std::env::var(format!("CARGO_CFG_TARGET_{name}")).unwrap_or_default();
    let is_possible = of_target("OS") == "linux" && of_target("ARCH") == "x86_64";
    for (source, library) in SHIMS {
        println!("cargo:rerun-if-changed={source}");
        if is_possible {
            compile(source, library);
        }
    }
    println!("cargo:rerun-if-env-changed=PATH");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |name: &str| std::env::split_paths(&path).any(|folder| folder.join(name).is_file());
    for (name, is_here) in PROGRAMS.map(|name| (name, is_installed(name))).into_iter().chain([("shims", is_possible)]) {
        println!("cargo:rustc-check-cfg=cfg(has, values({name:?}))");
        if is_here {
            println!("cargo:rustc-cfg=has={name:?}");
        }
    }
}

fn compile(source: &str, library: &str) {
    let library = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join(library);
    let mut compiler = cc::Build::new().get_compiler().to_command();
    compiler.args(["-O2", "-Wall", "-shared", "-fPIC", source, "-o"]).arg(library);
    let status = compiler.status().expect("the workspace needs a C compiler for its allocator");
    assert!(status.success(), "{source} does not compile");
}
