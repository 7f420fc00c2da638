//! The operator commands against real processes: `health`, `rules diff`, `events`, `debug bundle` and `doctor`.

use std::io::{Read as _, Write as _};
use std::time::Instant;

use leasehold_chaos::kit::own_port;

use super::*;

/// Used only for the test's own timeouts.
#[expect(clippy::disallowed_methods, reason = "a test waits in real time")]
fn now() -> Instant {
    Instant::now()
}

/// A configuration of a cluster of which this node is the only one that runs.
fn config_without_peers(folder: &tempfile::TempDir) -> String {
    let [clients, admin, peers, gossip] = [(); 4].map(|()| own_port());
    let yaml = format!(
        "clients: {{ listen: {clients} }}\nadmin: {{ listen: {admin} }}\nlog: {{ level: error }}\ncluster:\n  name: lonely\n  \
         node: a\n  data: {}\n  seeds: [{peers}, 127.0.0.1:1]\n  peers: {{ listen: {peers} }}\n  \
         gossip: {{ listen: {gossip} }}\n",
        folder.path().join("data").display(),
    );
    file(folder, "node.yaml", &yaml)
}

/// The value of `field: { listen: ADDRESS }` in a configuration that [`config_without_peers`] made.
fn listens(config: &str, field: &str) -> String {
    let text = std::fs::read_to_string(config).unwrap();
    let line = text.lines().find(|line| line.starts_with(field)).unwrap().to_owned();
    line.split(['{', '}']).nth(1).unwrap().replace("listen:", "").trim().to_owned()
}

/// A process that is killed when dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ended = self.0.kill();
        let _code = self.0.wait();
    }
}

#[test]
fn a_node_that_waits_for_others_is_unhealthy_and_the_doctor_says_for_whom() {
    let folder = tempfile::tempdir().unwrap();
    let config = config_without_peers(&folder);
    let admin = listens(&config, "admin");
    let node = leasehold(&["node", "--config", &config]).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let _node = KillOnDrop(node.unwrap());
    let said = soon(&|| operate(&admin, &["health"]).1, &|said| said.starts_with("unhealthy"));
    assert!(said.contains("FAIL  ready") && said.lines().all(|line| line.chars().count() <= 80), "{said}");
    assert_eq!(operate(&admin, &["health"]).0, 10);
    let (code, said) = operate(&admin, &["status"]);
    assert!(code == 10 && said.contains("health     unhealthy, "), "{said}");

    let began = now();
    let (code, said) = operate(&admin, &["health", "--exit-when-healthy", "--within", "1s"]);
    assert!(code == 10 && said.starts_with("unhealthy"), "{said}");
    assert!(began.elapsed() >= Duration::from_secs(1), "it did not wait");

    let doctor = run(&["doctor", &config, "--timeout", "500ms"]);
    let said = stdout(&doctor);
    for line in [
        "runs here",
        "in use, as the process runs (cluster.peers.listen)",
        "127.0.0.1:1 is reachable, but nothing listens",
    ] {
        let flat = said.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(flat.contains(line), "{line} in\n{said}");
    }
    assert!(said.lines().all(|line| line.chars().count() <= 80), "{said}");
    assert_eq!(doctor.status.code(), Some(1), "an unhealthy node is wrong: {said}");
}

#[test]
fn the_doctor_finds_what_is_wrong_before_a_node_starts() {
    let folder = tempfile::tempdir().unwrap();
    let config = config_without_peers(&folder);
    let before = run(&["doctor", &config, "--output", "json"]);
    let actual: Value = serde_json::from_str(&stdout(&before)).unwrap();
    let of = |check: &str| -> Vec<String> {
        let checks = actual["checks"].as_array().unwrap().iter().filter(|found| found["check"] == check);
        checks.map(|found| found["result"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(of("ports"), ["ok"; 4], "{actual:#}");
    assert_eq!((of("config"), of("data")), (vec!["ok".to_owned()], vec!["ok".to_owned()]), "{actual:#}");
    assert!(of("peers").contains(&"warn".to_owned()), "{actual:#}");
    let broken = file(&folder, "broken.yaml", "clientz: {}\n");
    let output = run(&["doctor", &broken]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stdout(&output).starts_with("FAIL  config") && stdout(&output).contains("clientz"), "{output:?}");
}

#[test]
fn a_cluster_is_healthy_and_watched_line_by_line() {
    let folder = tempfile::tempdir().unwrap();
    let (dev, nodes) = dev_cluster(&file(&folder, "rules.yaml", RULES), None);
    let admin = &nodes[1].0;
    let (code, said) = operate(admin, &["health", "--exit-when-healthy", "--within", "30s"]);
    assert!(code == 0 && said.contains("3 of 3 nodes answer, 16 of 16 shards led"), "{said}");

    let (code, said) = operate(admin, &["top", "--count", "2", "--every", "200ms", "--also", &nodes[0].0]);
    assert!(code == 0 && said.matches("dev as node-2 sees it").count() == 2, "{said}");
    assert!(said.lines().all(|line| line.chars().count() <= 80) && !said.contains('\x1b'), "{said}");

    let mut follows = leasehold(&["events", "--follow", "-n", "1"]);
    let follows = follows.env("LEASEHOLD_ADMIN", admin).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut follows = KillOnDrop(follows.spawn().unwrap());
    let new = file(&folder, "new.yaml", &RULES.replace("2/hour", "3/hour"));
    let (code, said) = operate(admin, &["rules", "diff", &new]);
    assert!(code == 1 && said.contains("~ two") && said.contains("limit: 2/hour -> 3/hour"), "{said}");
    let mut seen = BufReader::new(follows.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    seen.next().expect("the latest event shows that it has started");
    assert_eq!(operate(admin, &["rules", "apply", &new]).0, 0);
    let seen = seen.take(20).find(|line| line.contains("rules")).expect("the change among what happened");
    assert!(seen.starts_with("20") && seen.contains("info"), "{seen}");
    soon(&|| operate(admin, &["rules", "diff", &new]).1, &|said| {
        said.contains("nothing differs from version 2")
    });
    assert_eq!(operate(admin, &["rules", "diff", &new]).0, 0);
    assert_eq!(operate("127.0.0.1:1", &["rules", "diff", &new]).0, 2);
    let (code, said) = operate(admin, &["events"]);
    assert!(code == 0 && said.lines().count() > 1, "{said}");
    assert_eq!(dev.stop("INT").0, Some(0));
}

/// All bytes of a bundle, unpacked.
fn unpacked(bundle: &str) -> Vec<(String, Vec<u8>)> {
    let file = std::fs::File::open(bundle).unwrap();
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file));
    let mut parts = Vec::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let name = entry.path().unwrap().display().to_string();
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        parts.push((name, bytes));
    }
    parts
}

#[test]
fn a_bundle_holds_no_key_no_secret_and_no_value_and_names_who_did_not_answer() {
    let folder = tempfile::tempdir().unwrap();
    let rules = file(
        &folder,
        "rules.yaml",
        "# written for customer hushcomment\ndomain: api\nlimits:\n  - { name: two, when: { plan: hushplan }, per: [user], \
         limit: 2/hour }\noverrides:\n  - { limit: two, values: [hushvalue], set: { limit: 9/hour } }\n",
    );
    let (dev, nodes) = dev_cluster(&rules, None);
    let admin = nodes[0].0.clone();
    let mut check = leasehold(&["check", "api", "plan=hushplan", "user=hushuser"]);
    assert_eq!(check.env("LEASEHOLD_SERVER", &nodes[0].1).output().unwrap().status.code(), Some(0));
    let (secret, key) = ("0123456789abcdef".repeat(4), folder.path().join("gossip.key"));
    std::fs::write(&key, &secret).unwrap();
    let config = file(
        &folder,
        "node.yaml",
        &format!(
            "cluster: {{ name: a, data: {}, seeds: [127.0.0.1:1], gossip: {{ key_file: {} }} }}\n",
            folder.path().join("data").display(),
            key.display()
        ),
    );
    let log = file(
        &folder,
        "node.log",
        "2026-12-01T00:00:00.000000Z  INFO leasehold_node: a kept line\n2026-12-01T00:00:00.000000Z DEBUG leasehold_node: user=hushlog\n",
    );
    let out = folder.path().join("bundle.tar.gz");
    let out = out.to_str().unwrap();
    let bundle = [
        "debug",
        "bundle",
        out,
        "--config",
        &config,
        "--log",
        &log,
        "--also",
        "127.0.0.1:1",
        "--also",
        &nodes[2].0,
    ];
    let (code, said) = operate(&admin, &bundle);
    assert!(code == 0 && said.contains("not answered: 127.0.0.1:1"), "{said}");
    let parts = unpacked(out);
    let text = |name: &str| {
        let found =
            parts.iter().find(|(path, _)| path.ends_with(name)).unwrap_or_else(|| panic!("{name}: {said}"));
        String::from_utf8_lossy(&found.1).into_owned()
    };
    for (name, bytes) in &parts {
        let bytes = String::from_utf8_lossy(bytes);
        for hushed in ["hush", &secret] {
            assert!(!bytes.contains(hushed), "{hushed} in {name}");
        }
    }
    assert!(text("summary.txt").contains("NOT ANSWERED: 127.0.0.1:1"));
    assert!(text("log.txt").contains("a kept line") && text("rules/api.json").contains("2/hour"));
    assert!(
        text("metrics.txt").contains("process_open_fds") && text("config.yaml").contains("drain_seconds: 10")
    );
    for part in [
        "status.json",
        "members.txt",
        "shards.txt",
        "events.json",
        "audit.json",
        "doctor.txt",
        "machine.txt",
        "leases.json",
    ] {
        assert!(!text(part).is_empty(), "{part}");
    }
    assert_eq!(parts.iter().filter(|(name, _)| name.ends_with("/health.txt")).count(), 2);

    let (code, said) = operate(&admin, &["debug", "bundle", out]);
    assert!(code == 1 && said.contains("--force"), "{said}");
    let (code, said) = operate("127.0.0.1:1", &["debug", "bundle", out, "--force"]);
    assert!(code == 1 && said.contains("no node answered") && unpacked(out).len() >= 2, "{said}");
    let as_written = folder.path().join("written.tar.gz");
    let as_written = as_written.to_str().unwrap();
    assert_eq!(operate(&admin, &["debug", "bundle", as_written, "--rules-as-written"]).0, 0);
    let written = unpacked(as_written);
    assert!(
        written
            .iter()
            .any(|(name, bytes)| name.ends_with("rules/api.yaml") && bytes.starts_with(b"# written"))
    );
    assert_eq!(dev.stop("INT").0, Some(0));
}

#[test]
fn a_bundle_warns_of_the_values_in_a_ratelimit_file() {
    let ratelimit = "domain: api\ndescriptors: [{ key: token, value: hush, rate_limit: { unit: day, requests_per_unit: 1 } }]\n";
    for (rules, is_warned) in [(RULES, false), (ratelimit, true)] {
        let folder = tempfile::tempdir().unwrap();
        let dev = Dev::start(&file(&folder, "rules.yaml", rules));
        let out = folder.path().join("bundle.tar.gz");
        let (code, said) = operate(&dev.admin, &["debug", "bundle", out.to_str().unwrap()]);
        assert_eq!((code, said.contains("envoyproxy/ratelimit")), (0, is_warned), "{said}");
    }
}

#[test]
fn a_backup_from_a_frozen_node_times_out_and_leaves_no_file() {
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let admin = frozen.local_addr().unwrap().to_string();
    // Ends a command that would wait for ever.
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(20));
        drop(frozen);
    });
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    let save = ["snapshot", "save", backup.to_str().unwrap(), "--admin", &admin, "--timeout", "1s"];
    check_fails(&save, 1, "did not answer within 1s");
    assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 0);
}

#[test]
fn a_configuration_is_printed_as_it_takes_effect() {
    let folder = tempfile::tempdir().unwrap();
    let config = file(&folder, "edge.yaml", "upstreams: [http://10.0.0.1:7600]\n");
    check_ok(&["config", "print", &config], "# edge as it takes effect");
    check_ok(&["config", "print"], "listen: 127.0.0.1:7600");
    let printed = file(&folder, "again.yaml", &stdout(&run(&["config", "print", &config])));
    assert_eq!(run(&["edge", "--config", &printed, "--check-config"]).status.code(), Some(0));
    let broken = file(&folder, "broken.yaml", "drain_seconds: -1\n");
    check_fails(&["config", "print", &broken], 2, "broken.yaml:1:16");
}

/// Whether `script`, which gives a program a terminal, is there.
fn has_script() -> bool {
    if Command::new("script").arg("--version").output().is_ok_and(|output| output.status.success()) {
        return true;
    }
    skip_without("script");
    false
}

/// Runs a command on an 80 by 24 terminal, and presses `key` once `marker` appears. Returns the output and exit code.
/// `marker` must be one word, because a redraw skips unchanged spaces.
fn on_a_terminal(command: &str, marker: &str, key: &[u8]) -> (String, Option<i32>) {
    let line = format!("stty cols 80 rows 24; exec {command}");
    let mut script = Command::new("script");
    script
        .args(["-q", "-f", "-e", "-c", &line, "/dev/null"])
        .env("TERM", "xterm-256color")
        .env_remove("NO_COLOR");
    let mut script = KillOnDrop(script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let (mut keys, mut screen) = (script.0.stdin.take(), script.0.stdout.take().unwrap());
    let (mut seen, mut buffer) = (Vec::new(), [0; 4_096]);
    loop {
        match screen.read(&mut buffer).unwrap() {
            0 => break,
            read => seen.extend(&buffer[..read]),
        }
        if String::from_utf8_lossy(&seen).contains(marker)
            && let Some(mut keys) = keys.take()
        {
            keys.write_all(key).unwrap();
            // Open until the end: a terminal that hangs up ends a program too.
            std::mem::forget(keys);
        }
    }
    (String::from_utf8_lossy(&seen).into_owned(), script.0.wait().unwrap().code())
}

#[test]
fn on_a_terminal_top_draws_a_screen_and_gives_it_back() {
    if !has_script() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&file(&folder, "rules.yaml", RULES));
    let top = format!("{} top --every 200ms --admin {}", env!("CARGO_BIN_EXE_leasehold"), dev.admin);
    for key in [&b"q"[..], b"\x03"] {
        let (screen, code) = on_a_terminal(&top, "REFUSED", key);
        assert!(screen.contains("\x1b[?1049h"), "{screen:?}");
        let end = screen.rsplit("\x1b[?1049l").next().unwrap();
        assert!(
            screen.contains("\x1b[?1049l") && screen.contains("\x1b[?25h") && !end.contains("REFUSED"),
            "{end:?}"
        );
        assert_eq!(code, Some(0));
    }
}

#[test]
fn a_terminal_gets_colours_unless_no_color_is_set() {
    if !has_script() {
        return;
    }
    for (no_color, coloured) in [("", true), ("1", false)] {
        let failing =
            format!("env NO_COLOR={no_color} {} rules lint /nowhere.yaml", env!("CARGO_BIN_EXE_leasehold"));
        let (screen, _) = on_a_terminal(&failing, "nowhere", b"");
        assert_eq!(screen.contains("\x1b["), coloured, "{screen:?}");
    }
}

#[test]
fn top_with_a_count_fails_if_every_poll_does() {
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&file(&folder, "rules.yaml", RULES));
    for format in ["table", "json"] {
        let top = ["top", "--count", "2", "--every", "200ms", "--output", format];
        // The client port accepts connections, but has no admin API.
        let (code, said) = operate(&dev.clients, &top);
        assert!(code == 1 && said.contains("error: "), "{said}");
        assert_eq!(operate(&dev.admin, &top).0, 0);
    }
}

#[test]
fn the_doctor_and_health_name_the_real_fault_of_a_sidecar_with_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().to_str().unwrap();
    for words in ["init --cluster prod", "issue node n", "issue edge e --domain api"] {
        let words: Vec<_> = ["certs"].into_iter().chain(words.split(' ')).chain(["--dir", dir]).collect();
        assert!(run(&words).status.success());
    }
    let tls =
        |name| format!("tls: {{ ca: {dir}/ca.pem, certificate: {dir}/{name}.pem, key: {dir}/{name}.key }}");
    let [node_clients, node_admin, clients, admin] = [(); 4].map(|()| own_port());
    let listen = |clients, admin| format!("clients: {{ listen: {clients} }}\nadmin: {{ listen: {admin} }}");
    let rules = file(&folder, "rules.yaml", RULES);
    let node = file(
        &folder,
        "node.yaml",
        &format!("{}\n{}\nrules: {rules}\n", listen(node_clients, node_admin), tls("node-n")),
    );
    let upstreams = format!("upstreams: ['https://{node_clients}', 'https://{node_admin}']");
    let cache = format!("rules: {{ cache: {rules}/cache }}");
    let edge =
        file(&folder, "edge.yaml", &[listen(clients, admin), tls("edge-e"), upstreams, cache].join("\n"));

    let down =
        run(&["health", "--admin", &format!("https://{node_admin}"), "--ca", &format!("{dir}/ca.pem")]);
    assert!(String::from_utf8_lossy(&down.stderr).contains("start that server"), "{down:?}");

    let _running = [["node", "--config", &node], ["edge", "--config", &edge]]
        .map(|words| KillOnDrop(leasehold(&words).stderr(Stdio::null()).spawn().unwrap()));
    let expected = [
        format!("{admin}: leasehold runs here"),
        format!("{node_clients} answers and is ready"),
        format!("{node_admin} is not a port for clients"),
        "is not a directory that this user can write to".to_owned(),
    ];
    let began = now();
    loop {
        let said = stdout(&run(&["doctor", &edge])).split_whitespace().collect::<Vec<_>>().join(" ");
        if expected.iter().all(|line| said.contains(line)) {
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(30), "{said}");
    }
}
