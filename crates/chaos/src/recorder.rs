//! Records a run's history from many tasks, with one clock and one file.

use std::fs::File;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::kit::Timeline;

use crate::history::{Event, FaultPhase, Phase, PhaseName, Reached, Writer};

/// Receives one line for each step of a run.
#[derive(Clone)]
pub struct Progress(Arc<dyn Fn(&str) + Send + Sync>);

impl Progress {
    /// Passes each line to `print`.
    pub fn new(print: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(print))
    }

    pub(crate) fn print_line(&self, line: &str) {
        (self.0)(line);
    }
}

impl std::fmt::Debug for Progress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Progress")
    }
}

/// Clones write to the same file.
#[derive(Clone, Debug)]
pub(crate) struct HistoryRecorder {
    progress: Progress,
    writer: Arc<Mutex<Writer<BufWriter<File>>>>,
    clock: Timeline,
    path: PathBuf,
}

impl HistoryRecorder {
    /// Creates the history file and starts its clock.
    ///
    /// # Errors
    /// When the file can't be made.
    pub(crate) fn create(path: &Path, progress: Progress) -> io::Result<Self> {
        let writer = Arc::new(Mutex::new(Writer::create(path)?));
        Ok(Self { progress, writer, clock: Timeline::start(), path: path.to_owned() })
    }

    /// The time since the start of the run.
    pub(crate) fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    /// Appends an event.
    ///
    /// # Panics
    /// When the write fails, because a run cannot be checked without its history.
    pub(crate) fn write(&self, event: &Event) {
        if let Event::Fault(fault) = event {
            let ended = if fault.phase == FaultPhase::End { "end of " } else { "" };
            self.print_line(&format!("{ended}{} {}", fault.name, fault.target));
        }
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        writer.write(event).unwrap_or_else(|error| panic!("writing {}: {error}", self.path.display()));
    }

    /// Reports progress, with the time in the run.
    pub(crate) fn print_line(&self, what: &str) {
        self.progress.print_line(&format!("{:5.1} s  {what}", self.clock.elapsed().as_secs_f64()));
    }

    /// Records the start of a phase, and flushes the file.
    ///
    /// # Panics
    /// As [`HistoryRecorder::write`].
    pub(crate) fn phase(&self, name: PhaseName) {
        self.write(&Event::Phase(Phase { at: self.now_ns(), name }));
        let flushed = self.writer.lock().unwrap_or_else(PoisonError::into_inner).flush();
        flushed.unwrap_or_else(|error| panic!("writing {}: {error}", self.path.display()));
    }

    /// Records a coverage state.
    pub(crate) fn reached(&self, name: &str, note: String) {
        self.write(&Event::Reached(Reached { at: self.now_ns(), name: name.to_owned(), note }));
    }
}
