//! Settings of a node that come from its command line rather than its configuration file.

use std::time::Duration;

use crate::Config;
use crate::rules::Source;

/// See [`Node::start_with`](crate::Node::start_with).
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct StartOptions {
    /// Where the rules come from.
    pub rule_source: RuleSource,
    /// A cluster keeps its rules equal to the files of a majority of its nodes, instead of reading them only at bootstrap.
    pub follow_rules: bool,
    /// Clients are told to reconnect after about this long.
    pub connection_age_max: Option<Duration>,
}

/// Where a node's rules come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RuleSource {
    /// The file or folder that the configuration names.
    #[default]
    Files,
    /// The same, but a folder includes its subfolders and may be empty. If only they are invalid, the node logs an error and starts
    /// without them, unless its cluster follows the files.
    Tree,
    /// [`Node::replace_rules`](crate::Node::replace_rules). Until then, checks fail.
    Pushed,
}

impl StartOptions {
    /// Blocks on the disk.
    pub(crate) fn source(&self, config: &Config) -> Source {
        match (self.rule_source, Source::path_or_built_in(config.rules.as_deref())) {
            (RuleSource::Pushed, _) => Source::Pushed,
            (RuleSource::Tree, Source::Folder(folder)) => Source::RecursiveFolder(folder),
            (_, source) => source,
        }
    }
}
