//! Passes the optimization level to `build_info`, so that a benchmark can detect a build that is not fully optimized.

fn main() {
    let level = std::env::var("OPT_LEVEL").unwrap_or_default();
    println!("cargo::rustc-env=OTTLA_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
