//! Parsing of `--regions` and `--rtt`.

use super::*;

fn words(list: &str) -> Vec<String> {
    list.split(',').filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn regions(names: &str, rtt: &str) -> Regions {
    Regions::read(&words(names), &words(rtt)).unwrap_or_else(|failure| panic!("{failure:?}")).unwrap()
}

fn check_wrong(names: &str, rtt: &str, message: &str, fix: &str) {
    let failure = Regions::read(&words(names), &words(rtt)).expect_err("it is wrong");
    assert_eq!(
        (failure.error.to_string(), failure.next_step.unwrap(), failure.code),
        (message.into(), fix.into(), 2)
    );
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn the_delay_is_half_the_round_trip_and_zero_for_an_unlisted_pair() {
    let regions = regions("eu,us,ap", "eu-us=80ms,ap-us=120ms");
    let expected = [("ap", 60), ("eu", 40)].map(|(name, millis)| (name.to_owned(), ms(millis)));
    assert_eq!(regions.one_way_delays("us"), expected.into());
    assert_eq!(regions.one_way_delays("ap"), [("us".to_owned(), ms(60))].into());
    assert_eq!(regions.describe(), "eu-us 80 ms, eu-ap 0 ms, us-ap 120 ms");
}

#[test]
fn a_time_without_a_pair_is_for_all_other_pairs() {
    let regions = regions("eu,us,ap", "us-eu=80ms, 40ms");
    assert_eq!(regions.describe(), "eu-us 80 ms, eu-ap 40 ms, us-ap 40 ms");
    assert_eq!(regions.one_way_delays("eu"), [("ap".to_owned(), ms(20)), ("us".to_owned(), ms(40))].into());
}

#[test]
fn names_may_have_dashes() {
    let regions = regions("eu-west-1,us-east", "us-east-eu-west-1=90ms");
    assert_eq!(regions.describe(), "eu-west-1-us-east 90 ms");
}

#[test]
fn without_regions_there_are_none() {
    assert!(Regions::read(&[], &[]).unwrap_or_else(|failure| panic!("{failure:?}")).is_none());
}

#[test]
fn invalid_flags_are_reported_with_a_fix() {
    check_wrong("", "eu-us=80ms", "--rtt: there are no regions", "add --regions eu,us,ap");
    check_wrong("eu", "", "--regions: 1 region named", "name 2 to 5, for example --regions eu,us,ap");
    check_wrong("eu,eu", "", "--regions: eu is named twice", "name each region once");
    check_wrong(
        "eu,u s",
        "",
        "--regions: \"u s\" is not a name of a region",
        "use letters, digits, - and _, at most 32, for example --regions eu,us,ap",
    );
    let pair = "name two of eu, us, for example eu-us=80ms";
    check_wrong("eu,us", "eu-ap=80ms", "--rtt: \"eu-ap\" is not a pair of --regions", pair);
    check_wrong("eu,us", "euus=80ms", "--rtt: \"euus\" is not a pair of --regions", pair);
    check_wrong("eu,us", "eu-us", "--rtt: \"eu-us\" has no time", "write --rtt eu-us=80ms");
    check_wrong(
        "eu,us",
        "eu-us=80",
        "--rtt: \"eu-us=80\"",
        "write a whole number and ms, s, m or h, for example 500ms or 10s",
    );
    check_wrong(
        "eu,us",
        "us-us=1ms",
        "--rtt: us-us is one region",
        "leave it out: nodes of one region are next to each other",
    );
    check_wrong(
        "eu,us",
        "eu-us=1s",
        "--rtt: \"eu-us=1s\" is too far for one cluster",
        "write 400 ms or less",
    );
    check_wrong(
        "eu,us",
        "eu-us=1ms,us-eu=1ms",
        "--rtt: us-eu is named twice",
        "name each pair once, in either order",
    );
}
