//! Headers as callers send them.

use super::*;

const TRACE: u128 = 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c;
const SPAN: u64 = 0xb7ad_6b71_6920_3331;

fn check(header: &str, sampled: Option<bool>) {
    let context = TraceContext::new(TRACE, SPAN).expect("neither is 0");
    assert_eq!(
        Parent::read(header.as_bytes()),
        sampled.map(|sampled| Parent { context, sampled }),
        "{header}"
    );
}

#[test]
fn the_flag_says_whether_the_caller_records_its_trace() {
    check("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", Some(true));
    check("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00", Some(false));
    check("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-03", Some(true));
}

#[test]
fn a_later_version_may_say_more() {
    check("cc-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-what-else", Some(true));
    check("cc-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", Some(true));
    check("cc-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01.what-else", None);
    check("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-what-else", None);
}

#[test]
fn invalid_headers_are_ignored() {
    for header in [
        "",
        "00",
        "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "0x-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "00-00000000000000000000000000000000-b7ad6b7169203331-01",
        "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
        "00-0AF7651916CD43DD8448EB211C80319C-b7ad6b7169203331-01",
        "00_0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-0g",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
    ] {
        check(header, None);
    }
}

#[test]
fn no_bytes_panic() {
    for length in 0..80 {
        for byte in [0, b'-', b'0', b'f', 0xc3, 0xff] {
            assert_eq!(Parent::read(&vec![byte; length]), None);
        }
    }
}
