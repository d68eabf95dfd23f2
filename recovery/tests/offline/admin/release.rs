//! The release in a node's registration.

use bequest_recovery::unstable::{encode_own_registration, encode_registration_of};

use super::*;

#[test]
fn a_member_shows_the_release_of_its_last_start_if_it_recorded_one() {
    let recorded = fixture("release registration");
    assert_eq!(encode_registration_of(&registration(), true, "0.1.8"), recorded);
    assert_eq!(record::open::<Registration>(&recorded, None), Ok(registration()), "as the first release reads it");
    let zoo = Zoo::at_level(2);
    for (stored, expected) in [
        (recorded, Some("0.1.8")),
        (fixture("compression registration"), None),
        (encode_own_registration(&registration(), true), Some(env!("CARGO_PKG_VERSION"))),
        (encode_registration_of(&registration(), true, "0.1.8\n"), None),
        (encode_registration_of(&registration(), true, &"1".repeat(65)), None),
    ] {
        zoo.put(path::node(1), stored);
        let members = ready(admin::members(&zoo, "g")).expect("the members");
        assert_eq!([members[0].release.as_deref(), members[1].release.as_deref()], [expected, None]);
    }
}
