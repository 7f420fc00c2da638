//! Fractions of a limit in rule files, such as `local_share: 0.05`, which are read as parts per million.

use super::*;

#[test]
fn fractions_are_read_exactly() {
    for (text, ppm) in [
        ("0", 0),
        ("0.0", 0),
        ("0.05", 50_000),
        ("0.000001", 1),
        ("0.0500000000", 50_000),
        ("1", WHOLE_PPM),
        ("1.0", WHOLE_PPM),
    ] {
        assert_eq!(parse_fraction_ppm(text), Some(ppm), "{text}");
    }
}

#[test]
fn what_is_no_fraction_is_refused() {
    for text in
        ["", ".", ".5", "5.", "-0.1", "+0.1", "1.000001", "2", "1e-2", "0.0000001", "0,5", "99999999999", "٠"]
    {
        assert_eq!(parse_fraction_ppm(text), None, "{text}");
    }
}
