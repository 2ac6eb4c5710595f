//! The rules of this folder, against published examples and naive models.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proptest::collection::vec;
use proptest::prelude::*;

use super::acl::{PatternType, Permission};
use super::audit::{Audit, Event};
use super::policy::Change;
use super::quota::{Name, Quota, Rate};
use super::scram::{ClientFirst, Credential, Hash};
use super::subject::{MappingRules, subject_of};
use super::test_util::{change, quota};
use super::throttle::Throttles;
use super::*;

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn acls_are_evaluated_as_by_reading_all_of_them(changes in vec(change(), 0..80)) {
        authorize_as_the_model(changes);
    }
}

fn authorize_as_the_model(changes: Vec<Change>) {
    let (mut policy, mut all) = (Policy::default(), BTreeSet::new());
    for change in changes {
        match &change {
            Change::AclAdded(acl) => drop(all.insert(acl.clone())),
            Change::AclRemoved(acl) => drop(all.remove(acl)),
            _ => {}
        }
        policy.apply(change);
    }
    assert!(policy.acls.iter().eq(&all));
    let caller = Caller::new(Principal::user("x"), Caller::NOWHERE);
    for topic in [
        "", "a", "ab", "abab", "abb", "b", "baa", "bac", "bbbb", "c", "*",
    ] {
        let about = all.iter().filter(|acl| match acl.pattern_type {
            PatternType::Literal => acl.name == topic || acl.name == "*",
            PatternType::Prefixed => topic.starts_with(&acl.name),
        });
        let own = about.clone().filter(|acl| &*acl.principal.name != "y");
        let expected = own
            .map(|acl| acl.permission)
            .min()
            .or((about.count() > 0).then_some(Permission::Deny));
        assert_eq!(
            policy
                .acls
                .authorize(&caller, Operation::Write, Resource::Topic(topic)),
            expected,
            "{topic}"
        );
    }
}

#[test]
fn scram_goes_as_in_rfc_7677() {
    let salt = BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
    let credential = Credential::of_password(Hash::Sha256, &salt, "pencil");
    let first = scram::client_first("user", "rOprNGfwEbeRWgbNEkqO");
    let begin = |nonce| {
        ClientFirst::parse(&first)
            .unwrap()
            .challenge(Hash::Sha256, credential.clone(), nonce)
    };
    let (challenge, server) = begin("%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0");
    let prove = |password| scram::prove(Hash::Sha256, password, &first, &challenge).unwrap();
    let proof = prove("pencil");
    assert!(
        proof
            .message
            .ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
    );
    assert_eq!(
        proof.expected,
        "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    );
    assert_eq!(server.verify(&proof.message), Some(proof.expected));
    assert_eq!(server.verify(&prove("pen").message), None);
    assert_eq!(begin("another").1.verify(&proof.message), None);
}

#[test]
fn nobody_acts_as_another_user() {
    assert!(sasl::Plain::parse("admin\0alice\0secret").is_none());
    assert!(sasl::Plain::parse("alice\0alice\0secret").is_some());
    assert!(ClientFirst::parse("n,a=admin,n=alice,r=1").is_none());
    assert_eq!(
        ClientFirst::parse("n,a=a=2Cb,n=a=2Cb,r=1").unwrap().user,
        "a,b"
    );
}

#[test]
fn jaas_options_may_be_quoted() {
    let options = jaas::options(r#"a.PlainLoginModule required a="x \"; y" b = z c='' ;"#).unwrap();
    assert!(
        options
            .values()
            .map(Secret::expose)
            .eq(["x \"; y", "z", ""])
    );
    for wrong in [
        "PlainLoginModule required a=b",
        "PlainLoginModule required a=\"b;",
        "JndiLoginModule required;",
    ] {
        assert!(jaas::options(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn the_first_rule_that_matches_a_whole_subject_counts() {
    let rules =
        r"RULE:^CN=(.*?),OU=shop.*$/$1/, RULE:CN=([^,]*),O=a\/b/$1_x/L,RULE:^UID=(.*)$/$1$7/U";
    let user = |rules: &str, subject| MappingRules::parse(rules).unwrap().user_of(subject);
    assert_eq!(user(rules, "CN=Ann,OU=shop,O=x").unwrap(), "Ann");
    assert_eq!(user(rules, "CN=Ann,O=a/b").unwrap(), "ann_x");
    assert_eq!(user(rules, "UID=ann").unwrap(), "ANN$7");
    assert_eq!(user(rules, "CN=Ann,O=a/b,C=NL"), None);
    assert_eq!(user(&format!("{rules},DEFAULT"), "CN=x").unwrap(), "CN=x");
    for wrong in ["RULE:a/b", "RULE:(/b/", "RULE:a/b/X", "default"] {
        assert!(MappingRules::parse(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn a_name_cannot_pass_for_several_attributes() {
    let mut wanted = rcgen::CertificateParams::default();
    wanted
        .distinguished_name
        .push(rcgen::DnType::CommonName, "admin,OU=ops ");
    wanted
        .distinguished_name
        .push(rcgen::DnType::OrganizationName, "Shop");
    let certificate = wanted
        .self_signed(&rcgen::KeyPair::generate().unwrap())
        .unwrap();
    assert_eq!(
        subject_of(certificate.der()).unwrap(),
        r"O=Shop,CN=admin\,OU\=ops\ "
    );
}

#[test]
fn the_most_specific_quota_wins() {
    let (user, id, default) = (
        Some(Name::Is("u".into())),
        Some(Name::Is("c".into())),
        Some(Name::Default),
    );
    let weakest_first = [
        (&None, &default),
        (&None, &id),
        (&default, &None),
        (&default, &default),
        (&default, &id),
        (&user, &None),
        (&user, &default),
        (&user, &id),
    ];
    let mut policy = Policy::default();
    for (rate, (user, id)) in (1..).map(f64::from).zip(weakest_first) {
        policy.apply(quota(user.clone(), id.clone(), rate));
        let share = policy.quotas.of_client("u", "c")[&Quota::ProducedBytes];
        assert_eq!(share.rate.per_second(), rate);
        assert_eq!(
            (share.user.is_some(), share.client_id.is_some()),
            (user.is_some(), id.is_some())
        );
    }
}

#[test]
fn a_client_pauses_until_it_is_within_its_quota() {
    let throttles = Throttles::new(10.0);
    let pause = |name, amount, now_ms| {
        let limit = throttles.limit(name, Rate::new(100.0).unwrap());
        limit.pause(throttles.charge(limit, amount, now_ms))
    };
    assert_eq!(pause("a", 1_000.0, 0), Duration::ZERO);
    assert_eq!(pause("a", 200.0, 0), Duration::from_secs(2));
    assert_eq!(pause("b", 200.0, 0), Duration::ZERO);
    assert_eq!(pause("a", 100.0, 2_000), Duration::from_secs(1));
    // A long rest saves up no more than the window.
    assert_eq!(pause("a", 1_100.0, 900_000), Duration::from_secs(1));
}

#[test]
fn a_flood_of_refusals_does_not_hide_a_change() {
    let (audit, caller) = (Audit::new(1, true), Caller::broker());
    for number in 0..40_000_u32 {
        // Half of them come from one address.
        let caller = Caller::anonymous(std::net::Ipv4Addr::from(number.max(20_000)).into());
        audit.note(
            &caller,
            Event::Refused {
                listener: "SSL",
                reason: "x".repeat(500),
            },
        );
    }
    audit.note(
        &caller,
        Event::Changed {
            change: "y".repeat(1_000).into(),
        },
    );
    let events = audit.take();
    assert!(
        events
            .iter()
            .any(|line| String::from_utf8_lossy(line).contains("0.0.78.33")),
        "the second address"
    );
    let events = events.into_iter().rev().take(2);
    let kinds = events
        .map(|line| serde_json::from_slice::<serde_json::Value>(&line).unwrap()["event"].take());
    assert_eq!(kinds.collect::<Vec<_>>(), ["dropped", "changed"]);
}
