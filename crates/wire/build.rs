//! Compiles every `.proto` under `proto/` without protoc, and keeps the descriptors for gRPC reflection.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message;
use prost_build::{Config, Service, ServiceGenerator};

fn main() -> Result<(), Box<dyn Error>> {
    // A symbolic link in the repository; `cargo package` copies the files.
    let root = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let mut files = Vec::new();
    collect(&root, &mut files)?;
    files.sort();

    let mut descriptors = protox::compile(&files, [&root])?;
    Config::new()
        .service_generator(Box::new(Services))
        .bytes(["."])
        .extern_path(".leasehold.v1.Attribute", "crate::attribute::Attribute")
        .include_file("proto.rs")
        .compile_fds(descriptors.clone())?;

    // Comments and positions serve the generated code only.
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    Ok(())
}

/// Gives the methods of server traits defaults, so that a new call breaks no implementation. Services with streamed responses
/// get none, because tonic would drop their associated types.
struct Services;

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, code: &mut String) {
        let defaults = service.methods.iter().all(|method| !method.server_streaming);
        tonic_prost_build::configure()
            .generate_default_stubs(defaults)
            .service_generator()
            .generate(service, code);
    }
}

/// Every `.proto` below `folder`; folders are reported too, so that a new file is noticed.
fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> Result<(), Box<dyn Error>> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            println!("cargo:rerun-if-changed={}", path.display());
            files.push(path);
        }
    }
    Ok(())
}
