//! Traffic to replay: for each client, the times of its requests.

use std::collections::BTreeMap;

/// A recorded trace is cut into slices of this length, which play at once. Speeding it up would make cold keys hot.
pub(in crate::proxies) const SLICE_MS: u64 = 60_000;

/// Offsets in milliseconds, one list per client.
pub(in crate::proxies) type Trace = Vec<Vec<u64>>;

/// Reads CSV with the header `t_ms,client`. A client counts as a new one in each slice.
pub(in crate::proxies) fn parse(csv: &str) -> Result<Trace, String> {
    let mut lines = csv.lines().zip(1..).filter(|(line, _)| !line.is_empty());
    if lines.next().is_none_or(|(header, _)| header != "t_ms,client") {
        return Err("line 1: expected the header t_ms,client".to_owned());
    }
    let mut clients = BTreeMap::<_, Vec<u64>>::new();
    for (line, number) in lines {
        let row = line.split_once(',').and_then(|(time, client)| Some((time.parse::<u64>().ok()?, client)));
        let (time_ms, client) =
            row.ok_or(format!("line {number}: expected whole milliseconds, a comma and a client"))?;
        clients.entry((time_ms / SLICE_MS, client)).or_default().push(time_ms % SLICE_MS);
    }
    if clients.is_empty() {
        return Err("the trace has no requests".to_owned());
    }
    Ok(clients.into_values().collect())
}

/// Half a second of eight clients. The nth sends 18 / n requests.
pub(in crate::proxies) fn long_tail() -> Trace {
    (1..=8).map(|rank| (0..18 / rank).map(|n| rank * (7 + n * 30)).collect()).collect()
}

#[test]
fn a_trace_is_folded_into_slices_and_a_bad_line_is_named() {
    assert_eq!(parse("t_ms,client\n5,a\n9,a\n60007,a\n"), Ok(vec![vec![5, 9], vec![7]]));
    assert!(parse("t_ms,client\n5,a\nsoon,b\n").unwrap_err().starts_with("line 3"));
}
