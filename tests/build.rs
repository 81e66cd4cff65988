//! Compiles the shims for clocks, disks and names on systems that support them, and tells the tests what this machine has.

mod has;

use std::path::PathBuf;

fn main() {
    const SHIMS: [(&str, &str); 3] =
        [("src/clock/shim.c", "clock.so"), ("src/disk/shim.c", "shim.so"), ("src/names/shim.c", "names.so")];
    for (source, library) in SHIMS {
        println!("cargo:rerun-if-changed={source}");
        if has::shims() {
            compile(source, library);
        }
    }
    has::tell_cargo();
}

fn compile(source: &str, library: &str) {
    let library = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join(library);
    let mut compiler = cc::Build::new().get_compiler().to_command();
    compiler.args(["-O2", "-Wall", "-shared", "-fPIC", source, "-o"]).arg(library);
    let status = compiler.status().expect("the workspace needs a C compiler for its allocator");
    assert!(status.success(), "{source} does not compile");
}
