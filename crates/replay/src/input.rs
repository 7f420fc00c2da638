//! Streams the requests of several log files in time order, and counts the lines that cannot be read.
//!
//! Invariant: time never runs backwards. A line that is further out of order than the sort buffer reaches is replayed at
//! the latest time so far, and counted.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use leasehold_model::Stamp;

use super::fields::{Fields, Record};
use super::formats::Parser;
use super::report::{Input, Unreadable, printable};
use super::time;

/// A longer line is unreadable, and is skipped without being held in memory.
const LINE_BYTES_MAX: usize = 256 << 10;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A request and where it was logged.
pub struct Entry {
    /// The request.
    pub record: Record,
    file: usize,
    pub(super) line: u64,
}

/// Log files, merged in time order.
pub struct Logs {
    sources: Vec<Source>,
    fields: Fields,
    /// The sort buffer, ordered by time, file and line, so that equal times keep their order.
    buffer: BTreeMap<(Stamp, usize, u64), Record>,
    buffer_max: usize,
    first_and_latest_time: Option<(Stamp, Stamp)>,
    input: Input,
}

struct Source {
    name: String,
    reader: Box<dyn BufRead>,
    parser: Parser,
    line: u64,
    /// `None` after the end of the file.
    last_request_at: Option<Stamp>,
}

impl Logs {
    /// Opens the files; `-` is standard input. A progress bar is shown while standard error is a terminal.
    pub fn open(paths: &[PathBuf], fields: Fields, buffer_max: usize) -> Result<Self> {
        let size = |path: &PathBuf| path.metadata().ok().filter(|file| file.is_file()).map(|file| file.len());
        let (bar, template) = match paths.iter().map(size).sum() {
            Some(bytes) => (ProgressBar::new(bytes), "{wide_bar} {bytes}/{total_bytes}, {eta} left"),
            None => (ProgressBar::no_length(), "{spinner} {bytes}"),
        };
        let bar =
            bar.with_style(ProgressStyle::with_template(template)?).with_finish(ProgressFinish::AndClear);
        let open = |path: &PathBuf| {
            Source::open(path, &bar).with_context(|| format!("cannot read {}", path.display()))
        };
        let sources = paths.iter().map(open).collect::<Result<_>>()?;
        Ok(Self {
            sources,
            fields,
            buffer: BTreeMap::new(),
            buffer_max,
            first_and_latest_time: None,
            input: Input::default(),
        })
    }

    /// How lines become attributes.
    pub const fn fields(&self) -> &Fields {
        &self.fields
    }

    pub(super) fn name(&self, entry: &Entry) -> &str {
        &self.sources[entry.file].name
    }

    /// The next request in time order.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn next_entry(&mut self) -> Result<Option<Entry>> {
        while self.buffer.len() < self.buffer_max.saturating_add(self.sources.len()) {
            let open = self
                .sources
                .iter()
                .enumerate()
                .filter_map(|(file, source)| Some((source.last_request_at?, file)));
            let Some((_, furthest_behind)) = open.min() else { break };
            self.read_line(furthest_behind)?;
        }
        let Some(((at, file, line), mut record)) = self.buffer.pop_first() else { return Ok(None) };
        let (_, latest) = self.first_and_latest_time.get_or_insert((at, at));
        self.input.requests += 1;
        self.input.out_of_order += u64::from(at < *latest);
        *latest = at.max(*latest);
        record.at = *latest;
        Ok(Some(Entry { record, file, line }))
    }

    fn read_line(&mut self, file: usize) -> Result<()> {
        let source = &mut self.sources[file];
        let Some(bytes) = source.next_line().with_context(|| format!("cannot read {}", source.name))? else {
            source.last_request_at = None;
            return Ok(());
        };
        match decode(bytes).and_then(|line| source.parser.parse(&line, &mut self.fields)) {
            Ok(None) => {}
            Ok(Some(record)) => {
                source.last_request_at = Some(record.at);
                self.buffer.insert((record.at, file, source.line), record);
            }
            Err(reason) => {
                self.input.unreadable += 1;
                let first = || Unreadable { file: source.name.clone(), line: source.line, reason };
                self.input.first_unreadable.get_or_insert_with(first);
            }
        }
        Ok(())
    }

    /// What was read. It is an error if that is nothing, or lacks a field that `--map` names.
    pub fn finish(self) -> Result<Input> {
        let Some((first, last)) = self.first_and_latest_time else {
            match self.input.first_unreadable {
                Some(first) => bail!("no line could be read: {first}"),
                None => bail!("the log has no requests"),
            }
        };
        let fields = self.fields.names();
        if let Some(field) = self.fields.unknown_mapping() {
            bail!(
                "--map: no line has a value for {field:?}; the log's fields are {:.400}",
                printable(&fields.join(", "))
            );
        }
        Ok(Input {
            from: time::to_rfc3339(first),
            to: time::to_rfc3339(last),
            log_field_names: fields,
            client_ip_warnings: self.fields.warnings(),
            ..self.input
        })
    }
}

impl Source {
    fn open(path: &Path, bar: &ProgressBar) -> io::Result<Self> {
        let raw: Box<dyn Read> =
            if path.as_os_str() == "-" { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
        let mut raw = BufReader::new(bar.wrap_read(raw));
        let plain: Box<dyn Read> = if raw.fill_buf()?.starts_with(&GZIP_MAGIC) {
            Box::new(MultiGzDecoder::new(raw))
        } else {
            Box::new(raw)
        };
        let text = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(plain);
        let (name, reader) = (path.display().to_string(), Box::new(BufReader::new(text)));
        Ok(Self { name, reader, parser: Parser::default(), line: 0, last_request_at: Some(Stamp::ZERO) })
    }

    /// The next line, cut at [`LINE_BYTES_MAX`].
    fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = Vec::new();
        (&mut self.reader).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut bytes)?;
        if bytes.len() == LINE_BYTES_MAX && !bytes.ends_with(b"\n") {
            self.reader.skip_until(b'\n')?;
        }
        self.line += 1;
        Ok(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }
}

/// A line that is not UTF-8 is read as Latin-1, which keeps different keys different.
fn decode(bytes: Vec<u8>) -> Result<String, String> {
    if bytes.len() >= LINE_BYTES_MAX {
        return Err(format!("it is longer than {} KiB", LINE_BYTES_MAX >> 10));
    }
    let mut line = String::from_utf8(bytes)
        .unwrap_or_else(|error| error.into_bytes().into_iter().map(char::from).collect());
    line.truncate(line.trim_end_matches(['\r', '\n']).len());
    if line.contains('\r') {
        return Err("it contains a carriage return; end lines with LF or CRLF".to_owned());
    }
    Ok(line)
}
