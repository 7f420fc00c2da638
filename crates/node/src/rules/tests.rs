//! Rule files that change while they are in force.
//!
//! A *put* is an upload through the admin API, which is written to the domain's file. It may name the version that
//! it expects to replace.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_front::AdminError;
use leasehold_model::Nanos;
use leasehold_shard::Bounds;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::files::Reload;
use super::*;
use crate::authority::{LocalAuthority, ShardClock};
use crate::testing::CapturedLog;

/// The watcher notices a changed file within this time, even on a busy machine.
const NOTICED_WITHIN: Nanos = Nanos::from_secs(15);

fn rule_yaml(domain: &str, n: u64) -> String {
    format!("domain: {domain}\nlimits:\n  - {{ name: a, limit: {n}/min }}\n")
}

fn invalid_rules() -> &'static str {
    "domain: d\nlimits:\n  - { name: a, limit: 5/fortnight }\n"
}

fn load(source: Source) -> FileRules {
    load_for(source, None)
}

fn load_for(source: Source, default_domain: Option<&str>) -> FileRules {
    let default_domain = default_domain.map(str::to_owned);
    FileRules::load(source, KeySecret::new([1; 16]), Arc::new(Metrics::new()), default_domain)
        .expect("valid rules")
}

fn book(rules: &FileRules) -> Arc<RuleBook> {
    Arc::clone(&rules.in_force().active().expect("loaded").book)
}

/// One file in a folder of its own.
fn one_file(text: &str) -> (TempDir, PathBuf, FileRules) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("rules.yaml");
    fs::write(&path, text).expect("written");
    let rules = load(Source::path_or_built_in(Some(&path)));
    (folder, path, rules)
}

fn tokens_per_minute(rules: &FileRules, domain: &str) -> u64 {
    book(rules).domains[domain].rules[0].limit.n()
}

fn version(rules: &FileRules) -> u64 {
    book(rules).version.0
}

fn rename_over(path: &Path, text: &str) {
    let beside = path.with_extension("new");
    fs::write(&beside, text).expect("written");
    fs::rename(&beside, path).expect("renamed");
}

#[test]
fn a_restart_dates_the_rule_set_anew_but_not_the_unchanged_limits_of_stored_counters() {
    let ((_folder, path, first), data) =
        (one_file(&rule_yaml("d", 5)), tempfile::tempdir().expect("a folder"));
    let start = |data| {
        let (source, secret) = (Source::path_or_built_in(Some(&path)), KeySecret::new([1; 16]));
        FileRules::load_with_data_dir(source, secret, Arc::new(Metrics::new()), None, data)
            .expect("valid rules")
    };
    assert!(book(&start(None)).since > book(&first).since);

    let limit_since = |rules: &FileRules| {
        let book = book(rules);
        book.since_of("d", &book.matching("d", &[]).expect("the domain")[0])
    };
    let stored = start(Some(data.path()));
    stored.put(&rule_yaml("d", 6), None).expect("valid rules");
    let restarted = start(Some(data.path()));
    assert!(book(&restarted).since > book(&stored).since);
    assert_eq!(limit_since(&restarted), book(&stored).since);
    fs::write(&path, rule_yaml("d", 7)).expect("written");
    assert!(limit_since(&start(Some(data.path()))) > book(&restarted).since);
}

#[test]
fn a_change_whose_version_cannot_be_stored_fails_without_blaming_the_rules() {
    let [folder, data] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary folder"));
    for domain in ["d", "e"] {
        fs::write(folder.path().join(format!("{domain}.yaml")), rule_yaml(domain, 5)).expect("written");
    }
    let [rules, pushed] = [Source::Folder(folder.path().to_owned()), Source::Pushed].map(|source| {
        let (secret, metrics) = (KeySecret::new([1; 16]), Arc::new(Metrics::new()));
        FileRules::load_with_data_dir(source, secret, metrics, None, Some(data.path())).expect("valid rules")
    });
    // A folder in place of the temporary file fails the write, even for root.
    fs::create_dir(data.path().join(".rules-version.leasehold-tmp")).expect("created");

    for result in [
        rules.put(&rule_yaml("d", 6), None).map(drop),
        rules.remove("e", None).map(drop),
        rules.edit_overrides("d", |_| Ok(rule_yaml("d", 7))).map(drop),
        pushed.replace(vec![("d.yaml".to_owned(), rule_yaml("d", 6))]),
    ] {
        assert!(
            matches!(&result, Err(AdminError::Failed(why)) if why.contains("rules-version")),
            "{result:?}"
        );
    }
    fs::write(folder.path().join("d.yaml"), rule_yaml("d", 8)).expect("written");
    assert_eq!(rules.reload(), Reload::Refused);
    assert!(rules.in_force().status().errors[0].file.ends_with("rules-version"));
    assert_eq!((version(&rules), tokens_per_minute(&rules, "d")), (1, 5));

    assert_eq!(rules.reload(), Reload::Unchanged);
    fs::remove_dir(data.path().join(".rules-version.leasehold-tmp")).expect("removed");
    assert_eq!(rules.reload(), Reload::Accepted(RulesVersion(2)));
    assert_eq!(tokens_per_minute(&rules, "d"), 8);
}

#[test]
fn the_built_in_examples_are_valid_and_read_only() {
    let rules = load(Source::path_or_built_in(None));
    assert_eq!(rules.in_force().status().source, "built in");
    assert!(book(&rules).domains.contains_key("api"));
    assert!(matches!(rules.put(&rule_text(&rules, "api"), None), Err(AdminError::ReadOnly(_))));
}

fn rule_text(rules: &FileRules, domain: &str) -> String {
    book(rules).domains[domain].source.to_string()
}

#[test]
fn the_version_counts_up_at_each_change_and_at_nothing_else() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    assert_eq!((version(&file_rules), file_rules.reload()), (1, Reload::Unchanged));
    rename_over(&path, &rule_yaml("d", 1));
    assert_eq!(file_rules.reload(), Reload::Unchanged);
    rename_over(&path, &rule_yaml("d", 2));
    assert_eq!(file_rules.reload(), Reload::Accepted(RulesVersion(2)));
    assert_eq!((version(&file_rules), tokens_per_minute(&file_rules, "d")), (2, 2));
}

#[test]
fn a_bad_file_leaves_the_old_rules_in_force_and_says_where_it_is_wrong() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    fs::write(&path, invalid_rules()).expect("written");
    assert_eq!(file_rules.reload(), Reload::Refused);
    assert_eq!(file_rules.reload(), Reload::Unchanged);
    assert_eq!((version(&file_rules), tokens_per_minute(&file_rules, "d")), (1, 1));
    let status = file_rules.in_force().status();
    assert_eq!((status.reloads_accepted, status.reloads_refused), (0, 1));
    assert_eq!((status.errors.len(), status.errors[0].line), (1, 3));
    let page = file_rules.in_force().metrics.page(0, 0);
    assert!(page.contains(r#"leasehold_rules_reloads_total{result="refused"} 1"#), "{page}");

    fs::write(&path, rule_yaml("d", 2)).expect("written");
    assert_eq!(file_rules.reload(), Reload::Accepted(RulesVersion(2)));
    assert_eq!(file_rules.in_force().status().errors, []);
}

#[test]
fn reverting_a_file_clears_the_errors_and_keeps_the_version() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    fs::write(&path, invalid_rules()).expect("written");
    file_rules.reload();
    fs::write(&path, rule_yaml("d", 1)).expect("written");
    assert_eq!(file_rules.reload(), Reload::Unchanged);
    assert_eq!((file_rules.in_force().status().errors, version(&file_rules)), (vec![], 1));

    fs::remove_file(&path).expect("removed");
    assert_eq!((file_rules.reload(), file_rules.in_force().status().errors.len()), (Reload::Refused, 1));
    fs::write(&path, rule_yaml("d", 1)).expect("written");
    assert_eq!(file_rules.reload(), Reload::Unchanged);
    assert_eq!((file_rules.in_force().status().errors, version(&file_rules)), (vec![], 1));
}

#[test]
fn a_folder_is_read_as_one_set_without_hidden_files() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = |name: &str, text: &str| fs::write(folder.path().join(name), text).expect("written");
    file("a.yaml", &rule_yaml("a", 1));
    file("b.yml", &rule_yaml("b", 2));
    file(".c.yaml.swp", "editor's");
    file(".d.yaml", "hidden");
    file("README.md", "not rules");
    let file_rules = load(Source::path_or_built_in(Some(folder.path())));
    assert_eq!((tokens_per_minute(&file_rules, "a"), tokens_per_minute(&file_rules, "b")), (1, 2));
    assert_eq!(book(&file_rules).domains.len(), 2);

    file("c.yaml", &rule_yaml("a", 3));
    assert_eq!(file_rules.reload(), Reload::Refused);
    assert_eq!(tokens_per_minute(&file_rules, "a"), 1);
    fs::remove_file(folder.path().join("c.yaml")).expect("removed");
    fs::remove_file(folder.path().join("b.yml")).expect("removed");
    assert_eq!(file_rules.reload(), Reload::Accepted(RulesVersion(2)));
    assert_eq!(book(&file_rules).domains.len(), 1);
}

#[test]
fn an_emptied_folder_is_an_error_and_keeps_the_limits() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    fs::write(folder.path().join("a.yaml"), rule_yaml("a", 1)).expect("written");
    let file_rules = load(Source::path_or_built_in(Some(folder.path())));
    fs::remove_file(folder.path().join("a.yaml")).expect("removed");
    assert_eq!(file_rules.reload(), Reload::Refused);
    assert_eq!(tokens_per_minute(&file_rules, "a"), 1);
}

#[test]
fn a_put_is_written_and_not_reloaded_as_an_edit() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    assert_eq!(file_rules.put(&rule_yaml("d", 2), Some(RulesVersion(1))), Ok(RulesVersion(2)));
    assert_eq!(fs::read_to_string(&path).expect("there"), rule_yaml("d", 2));
    assert_eq!((file_rules.reload(), tokens_per_minute(&file_rules, "d")), (Reload::Unchanged, 2));
    assert_eq!(file_rules.put(&rule_yaml("d", 2), None), Ok(RulesVersion(2)), "the same rules are no change");
    let left: Vec<_> = fs::read_dir(path.parent().expect("a folder")).expect("read").collect();
    assert_eq!(left.len(), 1, "{left:?}");
}

#[test]
fn a_put_on_a_stale_version_conflicts() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    // The file is edited, and no reload has run yet.
    fs::write(&path, rule_yaml("d", 7)).expect("written");
    let conflict = AdminError::Conflict { expected: RulesVersion(1), current: RulesVersion(2) };
    assert_eq!(file_rules.put(&rule_yaml("d", 2), Some(RulesVersion(1))), Err(conflict));
    assert_eq!(fs::read_to_string(&path).expect("there"), rule_yaml("d", 7));
}

#[test]
fn a_bad_put_changes_neither_file_nor_rules() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    let Err(AdminError::Invalid(mistakes)) = file_rules.put(invalid_rules(), None) else {
        panic!("accepted")
    };
    assert_eq!((mistakes.len(), mistakes[0].line), (1, 3));
    assert_eq!(fs::read_to_string(&path).expect("there"), rule_yaml("d", 1));
    assert_eq!(version(&file_rules), 1);
}

#[test]
fn a_new_domain_gets_a_file_of_its_own_in_a_folder_and_none_beside_a_file() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    fs::write(folder.path().join("a.yaml"), rule_yaml("a", 1)).expect("written");
    let file_rules = load(Source::path_or_built_in(Some(folder.path())));
    assert_eq!(file_rules.put(&rule_yaml("b", 2), None), Ok(RulesVersion(2)));
    assert_eq!(fs::read_to_string(folder.path().join("b.yaml")).expect("there"), rule_yaml("b", 2));
    assert_eq!((tokens_per_minute(&file_rules, "a"), tokens_per_minute(&file_rules, "b")), (1, 2));

    let (_folder, _, file_rules) = one_file(&rule_yaml("d", 1));
    assert!(matches!(file_rules.put(&rule_yaml("other", 1), None), Err(AdminError::ReadOnly(_))));
}

#[test]
fn a_put_next_to_an_unreadable_file_keeps_other_domains_limits() {
    let unreadable: [&dyn Fn(&Path); 3] = [
        &|path| fs::write(path, b"domain: \xff\xfe").expect("written"),
        &|path| fs::write(path, "#".repeat(leasehold_limit::rules::FILE_BYTES_MAX + 1)).expect("written"),
        &|path| {
            fs::remove_file(path).expect("removed");
            symlink("nowhere", path).expect("linked");
        },
    ];
    for spoil in unreadable {
        let folder = tempfile::tempdir().expect("a temporary folder");
        for domain in ["a", "b", "c"] {
            fs::write(folder.path().join(domain).with_extension("yaml"), rule_yaml(domain, 1))
                .expect("written");
        }
        let file_rules = load(Source::path_or_built_in(Some(folder.path())));
        spoil(&folder.path().join("c.yaml"));
        let Err(AdminError::Failed(why)) = file_rules.put(&rule_yaml("a", 2), None) else {
            panic!("accepted")
        };
        assert!(why.contains("c.yaml"), "{why}");
        assert_eq!((version(&file_rules), book(&file_rules).domains.len()), (1, 3));
        assert_eq!(fs::read_to_string(folder.path().join("a.yaml")).expect("there"), rule_yaml("a", 1));

        fs::remove_file(folder.path().join("c.yaml")).expect("removed");
        fs::write(folder.path().join("c.yaml"), rule_yaml("c", 3)).expect("written");
        assert_eq!(file_rules.put(&rule_yaml("a", 2), None), Ok(RulesVersion(3)));
        assert_eq!(["a", "b", "c"].map(|domain| tokens_per_minute(&file_rules, domain)), [2, 1, 3]);
    }
}

#[test]
fn a_put_repairs_an_unreadable_file() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    fs::write(&path, b"domain: \xff\xfe").expect("written");
    assert_eq!(file_rules.put(&rule_yaml("d", 2), None), Ok(RulesVersion(2)));
    assert_eq!((tokens_per_minute(&file_rules, "d"), file_rules.in_force().status().errors), (2, vec![]));
}

#[test]
fn a_put_repairs_an_invalid_file() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    fs::write(&path, invalid_rules()).expect("written");
    assert_eq!(file_rules.put(&rule_yaml("d", 2), None), Ok(RulesVersion(2)));
    assert_eq!(fs::read_to_string(&path).expect("there"), rule_yaml("d", 2));
    assert_eq!(file_rules.in_force().status().errors, []);
}

#[test]
fn a_put_of_the_rules_in_force_repairs_an_invalid_or_missing_file() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    for is_missing in [false, true] {
        if is_missing { fs::remove_file(&path) } else { fs::write(&path, invalid_rules()) }.expect("changed");
        assert!(file_rules.put(&rule_yaml("d", 1), None).is_ok());
        assert_eq!(fs::read_to_string(&path).expect("there"), rule_yaml("d", 1));
        assert_eq!(file_rules.in_force().status().errors, []);
    }
}

#[test]
fn puts_of_the_rules_in_force_repair_several_invalid_files() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let write =
        |name, text: &str| fs::write(folder.path().join(format!("{name}.yaml")), text).expect("written");
    ["a", "b"].into_iter().for_each(|name| write(name, &rule_yaml(name, 1)));
    let file_rules = load(Source::path_or_built_in(Some(folder.path())));
    ["a", "b"].into_iter().for_each(|name| write(name, invalid_rules()));
    for (name, invalid_files) in [("a", 1), ("b", 0)] {
        assert_eq!(file_rules.put(&rule_yaml(name, 1), None), Ok(RulesVersion(1)));
        assert_eq!(file_rules.in_force().status().errors.len(), invalid_files);
    }
}

#[test]
fn a_put_of_the_rules_in_force_does_not_undo_a_rename_or_a_valid_edit() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name| folder.path().join(format!("{name}.yaml"));
    fs::write(path("a"), rule_yaml("a", 1)).expect("written");
    let file_rules = load(Source::path_or_built_in(Some(folder.path())));
    fs::write(path("b"), invalid_rules()).expect("written");
    fs::rename(path("a"), path("api")).expect("renamed");
    assert!(file_rules.put(&rule_yaml("a", 1), None).is_ok() && !path("a").exists());
    fs::write(path("a"), rule_yaml("other", 1)).expect("written");
    assert!(file_rules.put(&rule_yaml("a", 1), None).is_ok());
    assert_eq!(fs::read_to_string(path("a")).expect("there"), rule_yaml("other", 1));
}

#[test]
fn a_refused_document_beside_a_domain_is_never_overwritten() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("a", 1));
    let edited = format!("{}---\n{}", rule_yaml("a", 1), invalid_rules());
    let unreadable = [edited.as_bytes(), b"# \xff"].concat();
    for edited in [edited.into_bytes(), unreadable] {
        fs::write(&path, &edited).expect("written");
        assert_eq!(file_rules.put(&rule_yaml("a", 1), None), Ok(RulesVersion(1)));
        assert!(matches!(file_rules.put(&rule_yaml("a", 2), None), Err(AdminError::ReadOnly(_))));
        assert_eq!(fs::read(&path).expect("there"), edited);
    }
}

#[test]
fn a_put_to_an_unwritable_file_fails_as_read_only() {
    let (_folder, path, file_rules) = one_file(&rule_yaml("d", 1));
    let mut permissions = fs::metadata(&path).expect("there").permissions();
    permissions.set_readonly(true);
    fs::set_permissions(&path, permissions).expect("changed");
    assert!(matches!(file_rules.put(&rule_yaml("d", 2), None), Err(AdminError::ReadOnly(_))));
    assert_eq!((version(&file_rules), tokens_per_minute(&file_rules, "d")), (1, 1));
}

/// A folder with a file for each of these domains.
fn folder_of(domains: &[&str]) -> (TempDir, FileRules) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for domain in domains {
        fs::write(folder.path().join(format!("{domain}.yaml")), rule_yaml(domain, 1)).expect("written");
    }
    let rules = load(Source::path_or_built_in(Some(folder.path())));
    (folder, rules)
}

#[test]
fn removing_a_domain_deletes_its_file_without_a_second_reload() {
    let (folder, rules) = folder_of(&["a", "b"]);
    let conflict = AdminError::Conflict { expected: RulesVersion(7), current: RulesVersion(1) };
    assert_eq!(rules.remove("a", Some(RulesVersion(7))), Err(conflict));
    assert_eq!(rules.remove("a", Some(RulesVersion(1))), Ok(RulesVersion(2)));
    assert!(!folder.path().join("a.yaml").exists() && folder.path().join("b.yaml").exists());
    assert_eq!(book(&rules).domains.keys().map(|name| &**name).collect::<Vec<_>>(), ["b"]);
    assert_eq!(rules.reload(), Reload::Unchanged);
    let gone = rules.remove("a", None).expect_err("it is gone");
    assert!(matches!(&gone, AdminError::NotFound(why) if why.contains("there are: b")), "{gone}");
}

#[test]
fn a_failed_removal_keeps_the_rules_and_gives_the_reason() {
    let (folder, last) = folder_of(&["a"]);
    let (_file, path, only) = one_file(&rule_yaml("d", 1));
    let (linked, links) = (tempfile::tempdir().expect("a temporary folder"), folder_of(&["b"]).0);
    config_map(linked.path(), "..1", &rule_yaml("d", 1));
    fs::copy(links.path().join("b.yaml"), linked.path().join("b.yaml")).expect("copied");
    let linked_rules = load(Source::path_or_built_in(Some(linked.path())));
    for (rules, domain, why) in [
        (&last, "a", "the last rule file"),
        (&only, "d", "all the rules there are"),
        (&linked_rules, "d", "a symbolic link"),
        (&load(Source::path_or_built_in(None)), "api", "built-in examples"),
    ] {
        let refused = rules.remove(domain, None).expect_err("it is refused");
        assert!(matches!(&refused, AdminError::ReadOnly(message) if message.contains(why)), "{refused}");
        assert_eq!(version(rules), 1);
    }
    assert!(folder.path().join("a.yaml").exists() && path.exists());
}

#[test]
fn a_file_that_nobody_may_write_is_not_removed() {
    let (folder, rules) = folder_of(&["a", "b"]);
    let path = folder.path().join("a.yaml");
    let mut permissions = fs::metadata(&path).expect("there").permissions();
    permissions.set_readonly(true);
    fs::set_permissions(&path, permissions).expect("changed");
    assert!(matches!(rules.remove("a", None), Err(AdminError::ReadOnly(_))));
    assert!(path.exists() && version(&rules) == 1);
}

/// A volume as Kubernetes mounts a ConfigMap: files are links into `..data`, which is a link that is swapped.
fn config_map(folder: &Path, generation: &str, text: &str) {
    fs::create_dir(folder.join(generation)).expect("made");
    fs::write(folder.join(generation).join("rules.yaml"), text).expect("written");
    symlink(generation, folder.join("..next")).expect("linked");
    fs::rename(folder.join("..next"), folder.join("..data")).expect("swapped");
    if !folder.join("rules.yaml").is_symlink() {
        symlink("..data/rules.yaml", folder.join("rules.yaml")).expect("linked");
    }
}

#[test]
fn a_linked_file_is_not_replaced_by_a_put() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    config_map(folder.path(), "..1", &rule_yaml("d", 1));
    let file_rules = load(Source::path_or_built_in(Some(folder.path())));
    assert!(matches!(file_rules.put(&rule_yaml("d", 2), None), Err(AdminError::ReadOnly(_))));
    assert!(folder.path().join("rules.yaml").is_symlink());
}

/// Watches, makes a change, and waits until it is in force.
async fn assert_watcher_reloads(source: Source, change: impl FnOnce()) {
    let file_rules = Arc::new(load(source));
    let stop = CancellationToken::new();
    let watching = tokio::spawn(RuleFileWatcher::new(Arc::clone(&file_rules)).run(stop.clone()));
    change();
    let started = crate::clock::boot();
    while tokens_per_minute(&file_rules, "d") != 2 {
        let waited = crate::clock::boot().since(started);
        assert!(waited < NOTICED_WITHIN, "not noticed in {waited}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(version(&file_rules), 2);
    stop.cancel();
    watching.await.expect("the watcher ends");
}

#[tokio::test]
async fn a_file_renamed_over_is_noticed() {
    let (_folder, path, _) = one_file(&rule_yaml("d", 1));
    assert_watcher_reloads(Source::path_or_built_in(Some(&path)), || rename_over(&path, &rule_yaml("d", 2)))
        .await;
}

#[tokio::test]
async fn a_file_written_in_place_is_noticed() {
    let (_folder, path, _) = one_file(&rule_yaml("d", 1));
    assert_watcher_reloads(Source::path_or_built_in(Some(&path)), || {
        fs::write(&path, rule_yaml("d", 2)).expect("written")
    })
    .await;
}

#[tokio::test]
async fn a_config_map_that_is_swapped_is_noticed_as_a_folder_and_as_a_file() {
    for as_file in [false, true] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        config_map(folder.path(), "..1", &rule_yaml("d", 1));
        let path = if as_file { folder.path().join("rules.yaml") } else { folder.path().to_owned() };
        assert_watcher_reloads(Source::path_or_built_in(Some(&path)), || {
            config_map(folder.path(), "..2", &rule_yaml("d", 2))
        })
        .await;
    }
}

#[tokio::test]
async fn puts_and_the_watcher_dont_race() {
    let (_folder, path, _) = one_file(&rule_yaml("d", 1));
    let file_rules = Arc::new(load(Source::path_or_built_in(Some(&path))));
    let stop = CancellationToken::new();
    let watching = tokio::spawn(RuleFileWatcher::new(Arc::clone(&file_rules)).run(stop.clone()));
    for n in 2..30 {
        let (file_rules, text) = (Arc::clone(&file_rules), rule_yaml("d", n));
        let put = tokio::task::spawn_blocking(move || file_rules.put(&text, Some(RulesVersion(n - 1))));
        assert_eq!(put.await.expect("no panic"), Ok(RulesVersion(n)));
    }
    stop.cancel();
    watching.await.expect("the watcher ends");
    assert_eq!((file_rules.reload(), version(&file_rules)), (Reload::Unchanged, 29));
}

#[test]
fn changed_rules_date_from_their_activation_by_the_shards_clock() {
    let (_folder, path, rules) = one_file(&rule_yaml("d", 1));
    let shard_clock = LocalAuthority::new(Bounds::default()).shard_clock();
    let rules = rules.with_clock(shard_clock.clone());
    let before = shard_clock.now();
    fs::write(&path, rule_yaml("d", 2)).expect("written");
    assert_eq!(rules.reload(), Reload::Accepted(RulesVersion(2)));
    let since = book(&rules).since;
    assert!(before <= since && since <= shard_clock.now(), "{since}");
}

#[test]
fn changed_rules_of_stored_counters_date_from_the_shards_clock_too() {
    let ((_folder, path, _), data) = (one_file(&rule_yaml("d", 1)), tempfile::tempdir().expect("a folder"));
    let (source, secret) = (Source::path_or_built_in(Some(&path)), KeySecret::new([1; 16]));
    let rules =
        FileRules::load_with_data_dir(source, secret, Arc::new(Metrics::new()), None, Some(data.path()));
    let shard_time = leasehold_model::Stamp(7);
    let rules = rules.expect("valid rules").with_clock(ShardClock::new(move || shard_time));
    fs::write(&path, rule_yaml("d", 2)).expect("written");
    assert_eq!(rules.reload(), Reload::Accepted(RulesVersion(2)));
    assert_eq!(book(&rules).since, shard_time);
    assert_eq!(fs::read_to_string(data.path().join("rules-version")).expect("stored"), "2\n");
}

#[test]
fn a_special_file_among_the_rules_is_an_error_and_does_not_block() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    fs::write(folder.path().join("a.yaml"), rule_yaml("a", 1)).expect("written");
    let rules = load(Source::path_or_built_in(Some(folder.path())));
    let pipe = folder.path().join("b.yaml");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo").success());
    assert_eq!(rules.reload(), Reload::Refused);
    let mistake = rules.in_force().status().errors.remove(0).to_string();
    assert!(mistake.contains("b.yaml") && mistake.contains("not a regular file"), "{mistake}");
    assert_eq!(tokens_per_minute(&rules, "a"), 1);
}

#[test]
fn an_emptied_domain_or_a_default_domain_without_rules_logs_a_warning() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for name in ["a", "b"] {
        fs::write(folder.path().join(format!("{name}.yaml")), rule_yaml(name, 1)).expect("written");
    }
    let log = CapturedLog::capture();
    let rules = load_for(Source::path_or_built_in(Some(folder.path())), Some("b"));
    assert!(!log.text().contains("WARN"), "{}", log.text());
    fs::remove_file(folder.path().join("b.yaml")).expect("removed");
    rules.reload();
    let text = log.text();
    assert!(
        text.contains("WARN") && text.contains("no rules any more") && text.contains("domain=\"b\""),
        "{text}"
    );
    assert!(text.contains("authorize.domain has no rules"), "{text}");
    assert!(!text.contains("domain=\"a\""), "{text}");

    let log = CapturedLog::capture();
    let _rules = load_for(Source::path_or_built_in(Some(folder.path())), Some("aa"));
    assert!(log.text().contains("authorize.domain has no rules"), "{}", log.text());
}

#[test]
fn changing_one_document_of_a_file_keeps_the_others() {
    let (_folder, path, file_rules) =
        one_file(&[rule_yaml("a", 1), rule_yaml("b", 2), rule_yaml("c", 3)].join("---\n"));
    file_rules.put(rule_yaml("b", 5).trim_end(), None).expect("accepted");
    assert_eq!(["a", "b", "c"].map(|domain| tokens_per_minute(&file_rules, domain)), [1, 5, 3]);
    file_rules.remove("b", None).expect("removed");
    assert_eq!(
        fs::read_to_string(path).expect("there"),
        [rule_yaml("a", 1), rule_yaml("c", 3)].join("---\n")
    );
}
