//! The part of `protobuf-build`'s interface that the build script of `raft-proto` 0.7 calls.
//!
//! The code generator is the same. Only the parser of `.proto` files differs: it is written in Rust, so the build needs
//! no `protoc`.

use std::path::PathBuf;
use std::{env, fs};

/// Generates a module for each `.proto` file in `$OUT_DIR/protos`, and a `mod.rs` that declares them.
#[derive(Default)]
pub struct Builder {
    inputs: Vec<PathBuf>,
    includes: Vec<PathBuf>,
}

impl Builder {
    /// Creates a builder without inputs.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the `.proto` files in `directory` to the inputs.
    ///
    /// # Panics
    ///
    /// If the directory cannot be read.
    pub fn search_dir_for_protos(&mut self, directory: &str) -> &mut Self {
        let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("cannot list {directory}: {error}"));
        let paths = entries.map(|entry| entry.expect("cannot read a directory entry").path());
        self.inputs
            .extend(paths.filter(|path| path.extension().is_some_and(|extension| extension == "proto")));
        self
    }

    /// Adds directories in which imports are resolved.
    pub fn includes(&mut self, directories: &[String]) -> &mut Self {
        self.includes.extend(directories.iter().map(PathBuf::from));
        self
    }

    /// Has no effect: the parser embeds Google's files and `rustproto.proto`.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes the modules.
    ///
    /// # Panics
    ///
    /// If an input is invalid or the output cannot be written. That fails the build.
    pub fn generate(&self) {
        let output = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR")).join("protos");
        fs::create_dir_all(&output).expect("cannot create the output directory");
        protobuf_codegen_pure::Codegen::new()
            .inputs(&self.inputs)
            .includes(&self.includes)
            .out_dir(&output)
            .customize(protobuf_codegen_pure::Customize {
                gen_mod_rs: Some(true),
                ..Default::default()
            })
            .run()
            .expect("cannot generate Rust code from the .proto files");
    }
}
