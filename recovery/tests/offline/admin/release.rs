//! The release in a node's registration.

use super::*;

#[test]
fn a_member_shows_the_release_of_its_last_start_if_it_recorded_one() {
    let of_release = |release: &str| Registration { release: release.to_owned().into(), ..own_registration(true) };
    assert_matches_fixture(of_release("0.1.8"), "release registration");
    let zoo = Zoo::new();
    for (stored, expected) in [
        (fixture("release registration"), Some("0.1.8")),
        (fixture("compression registration"), None),
        (record::seal(&own_registration(true)), Some(env!("CARGO_PKG_VERSION"))),
        (record::seal(&of_release("0.1.8\n")), None),
        (record::seal(&of_release(&"1".repeat(65))), None),
    ] {
        zoo.put(path::node(1), stored);
        let members = ready(admin::members(&zoo, "g")).expect("the members");
        assert_eq!([members[0].release.as_deref(), members[1].release.as_deref()], [expected, None]);
    }
}
