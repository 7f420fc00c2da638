//! `generated/` is what `proto/` compiles to. It is committed, so that users do not build a protobuf compiler.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message;
use prost_build::{Config, Service, ServiceGenerator};

#[test]
fn the_generated_code_matches_the_proto_files() -> Result<(), Box<dyn Error>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (committed, fresh) = (folder.join("generated"), tempfile::tempdir()?);
    generate(&folder.join("proto"), fresh.path())?;
    let fresh = read(fresh.path())?;
    if env::var_os("LEASEHOLD_GENERATE").is_some() {
        fs::remove_dir_all(&committed)?;
        fs::create_dir(&committed)?;
        fresh.iter().try_for_each(|(name, bytes)| fs::write(committed.join(name), bytes))?;
    }
    assert!(read(&committed)? == fresh, "crates/wire/generated is out of date: run `just proto`");
    Ok(())
}

fn read(folder: &Path) -> Result<BTreeMap<OsString, Vec<u8>>, std::io::Error> {
    fs::read_dir(folder)?
        .map(|entry| entry.and_then(|entry| Ok((entry.file_name(), fs::read(entry.path())?))))
        .collect()
}

/// Compiles every `.proto` under `root` without protoc, and keeps the descriptors for gRPC reflection.
fn generate(root: &Path, out: &Path) -> Result<(), Box<dyn Error>> {
    let mut files = Vec::new();
    collect(root, &mut files)?;
    files.sort();

    let mut descriptors = protox::compile(&files, [root])?;
    Config::new()
        .service_generator(Box::new(Services))
        .bytes(["."])
        .btree_map(["SettleRequest.costs", "attributes"])
        .extern_path(".leasehold.v1.Attribute", "crate::attribute::Attribute")
        .include_file("proto.rs")
        .out_dir(out)
        .compile_fds(descriptors.clone())?;

    // Comments and positions serve the generated code only.
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    Ok(fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?)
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

/// Every `.proto` below `folder`.
fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> Result<(), Box<dyn Error>> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    Ok(())
}
