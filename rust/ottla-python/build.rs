//! Passes the optimization level to `build_info`, so that a benchmark can tell a quick build from a release.

fn main() {
    let level = std::env::var("OPT_LEVEL").unwrap_or_default();
    println!("cargo::rustc-env=OTTLA_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
