//! The warning that a domain is at its limit on counters is due at most once a minute.

use super::*;

#[test]
fn each_full_domain_is_logged_once_per_period() {
    let key_limit_log = KeyLimitLog::default();
    let at = |seconds| BootTime(Nanos::from_secs(seconds).0);
    assert!(key_limit_log.is_due("a", at(1)));
    assert!(!key_limit_log.is_due("a", at(60)));
    assert!(key_limit_log.is_due("b", at(60)));
    assert!(key_limit_log.is_due("a", at(61)));
    assert!(!key_limit_log.is_due("b", at(62)));
    assert_eq!(key_limit_log.0.lock().len(), 2);
}
