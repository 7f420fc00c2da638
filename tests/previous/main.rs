//! `leasehold-previous node --config FILE`: a node whose program supports the first feature level alone, for tests of
//! clusters in the middle of a rolling upgrade. Started through a link named `level-N`, it supports levels up to N.
//!
//! Invariant: beside the levels it is the same node. What a later level brought it doesn't understand: it refuses to run at
//! that level, and ends when it is told of it.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, bail};
use leasehold_node::{Config, FeatureLevels, Node, logging};
use tokio::signal::unix::{SignalKind, signal};

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Serves until SIGTERM; whether everything in flight had finished then.
fn run() -> anyhow::Result<bool> {
    let path = config_path()?;
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    let mut config = Config::from_yaml(&path.display().to_string(), &text)?;
    let Some(cluster) = &mut config.cluster else { bail!("the configuration has no section `cluster:`") };
    let max = std::env::args().next().and_then(|name| name.rsplit_once("level-")?.1.parse().ok());
    cluster.levels = FeatureLevels { max: max.unwrap_or(1), ..FeatureLevels::FIRST };
    logging::init(&config.log)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let finished = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let node = Node::start(config).await?;
        tokio::select! {
            _ = terminate.recv() => {}
            () = node.left() => {}
        }
        Ok::<_, anyhow::Error>(node.drain().await)
    });
    runtime.shutdown_background();
    finished
}

/// From the arguments that `leasehold` takes.
fn config_path() -> anyhow::Result<PathBuf> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [node, flag, path] if node == "node" && flag == "--config" => Ok(path.into()),
        _ => bail!("usage: leasehold-previous node --config FILE"),
    }
}
