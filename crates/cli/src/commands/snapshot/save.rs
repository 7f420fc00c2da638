//! Downloads a backup from a node into a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use leasehold_node::snapshot::{self, ArchiveSummary};
use leasehold_wire::proto::leasehold::v1 as pb;
use leasehold_wire::proto::leasehold::v1::admin_client::AdminClient;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::remote::{AdminServer, Remote, block_on};

/// The owner reads and writes, nobody else.
const MODE: u32 = 0o600;
/// Long enough for the node to find a shard's leader, and for that to encode its state.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Saves the cluster and reads the file back.
pub(super) fn save(file: &Path, server: &AdminServer) -> Result<ArchiveSummary, Failure> {
    if file.exists() {
        return Err(
            Failure::usage(anyhow!("{} already exists", file.display())).with_next_step("name another file")
        );
    }
    let partial = Partial::create(file)?;
    block_on(async {
        let remote = server.connect().await?;
        receive(&remote, &partial.file).await
    })?;
    partial.file.sync_all().with_context(|| format!("cannot write {}", file.display()))?;
    let summary = snapshot::read(&partial.path).map_err(|error| {
        Failure::error(anyhow!("the received snapshot is invalid: {error}")).with_next_step("save again")
    })?;
    partial.finish(file).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(summary)
}

async fn receive(remote: &Remote, mut file: &File) -> Result<(), Failure> {
    let mut client = AdminClient::new(remote.channel.clone());
    let mut request = remote.request(pb::SaveSnapshotRequest {});
    // The total time grows with the cluster, so only the start and each chunk have a timeout.
    request.metadata_mut().remove("grpc-timeout");
    let response = timeout(remote.timeout, client.save_snapshot(request)).await.map_err(|_| {
        Failure::error(anyhow!("the node did not answer within {:?}", remote.timeout))
            .with_next_step("name another node with --admin, or give it longer with --timeout")
    })?;
    let mut stream = response.map_err(|status| remote.failure_from(&status))?.into_inner();
    loop {
        let next = timeout(CHUNK_TIMEOUT, stream.message()).await;
        let message = next.map_err(|_| {
            Failure::error(anyhow!("the node stopped sending data")).with_next_step("save again")
        })?;
        match message.map_err(|status| remote.failure_from(&status))? {
            Some(chunk) => file.write_all(&chunk.data).context("cannot write the file")?,
            None => return Ok(()),
        }
    }
}

/// A file with a temporary name, which is removed on drop unless it was finished.
struct Partial {
    path: PathBuf,
    file: File,
    is_complete: bool,
}

impl Partial {
    fn create(target: &Path) -> Result<Self, Failure> {
        let mut name = target.file_name().unwrap_or_default().to_owned();
        name.push(".partial");
        let path = target.with_file_name(name);
        let opened = OpenOptions::new().write(true).create_new(true).mode(MODE).open(&path);
        let file = opened.with_context(|| format!("cannot create {}", path.display())).map_err(|error| {
            Failure::error(error).with_next_step("remove what an earlier try left, or name another file")
        })?;
        Ok(Self { path, file, is_complete: false })
    }

    /// Renames the file and syncs its directory.
    fn finish(mut self, target: &Path) -> io::Result<()> {
        fs::rename(&self.path, target)?;
        self.is_complete = true;
        let folder = target.parent().filter(|folder| !folder.as_os_str().is_empty());
        File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if !self.is_complete {
            // If removal fails, the next attempt reports the leftover file.
            let _ = fs::remove_file(&self.path);
        }
    }
}
