use headwater_plan::cluster::rotation::RotationStep::{Keep, Prune, Replace, Trust};

use super::*;

const DAY_MS: i64 = 86_400_000;
const PEER: Subject<'static> = Subject { namespace: "shop", cluster: "hw", port: Port::Peer };
const ADMIN: Subject<'static> = Subject { port: Port::Admin, ..PEER };
const ISSUED: Source = Source::Issued { duration_ms: 90 * DAY_MS };

fn day(number: i64) -> Now {
    Now::from_unix_ms(1_800_000_000_123 + number * DAY_MS)
}

fn mounted(data: &Data, port: Port) -> Files {
    let [chain, key, bundle] = [CHAIN, KEY, BUNDLE].map(|suffix| text(data, &key(port, suffix)));
    Files { chain, key, bundle }
}

fn issued(subject: Subject<'_>) -> Data {
    let mut data = Data::new();
    assert_eq!(advance(&mut data, subject, &ISSUED, None, day(0)), Ok(Replace));
    data
}

/// One step, after which nodes with the old and the new files must accept each other.
fn step(data: &mut Data, subject: Subject<'_>, source: &Source, now: Now) -> RotationStep {
    let before = data.clone();
    let step = advance(data, subject, source, Some(Nodes { pods: &[], loaded: &BTreeMap::new() }), now).unwrap();
    assert!(step != Keep || *data == before, "a needless write");
    let (old, new) = (mounted(&before, subject.port), mounted(data, subject.port));
    for (own, other) in [(&old, &new), (&new, &old)] {
        let validity = Files { bundle: other.bundle.clone(), ..own.clone() }.check(subject).unwrap();
        assert!(validity.not_before < now && now < validity.not_after, "{step:?} at {now}");
    }
    step
}

#[test]
fn eight_years_of_renewals_include_one_ca_rotation() {
    for subject in [PEER, ADMIN] {
        let mut data = issued(subject);
        let steps: Vec<_> = (1..292).map(|n| step(&mut data, subject, &ISSUED, day(n * 10))).collect();
        assert_eq!(steps[..7], [Keep, Keep, Keep, Keep, Keep, Replace, Keep]);
        let rotations: Vec<_> = steps.windows(3).filter(|three| three[0] == Trust).collect();
        assert_eq!(rotations, [[Trust, Replace, Prune]]);
        assert_eq!(decode(&mounted(&data, subject.port).bundle).len(), 1);
    }
}

#[test]
fn the_source_may_change_at_any_step() {
    let provided = || Source::Provided(mounted(&issued(PEER), Port::Peer));
    let sources = [ISSUED, provided(), provided()];
    for choices in 0..27 {
        let mut data = issued(PEER);
        let last = &sources[choices / 9];
        let order = [&sources[choices % 3], &sources[choices / 3 % 3], last, last, last, last];
        let steps: Vec<_> = (1..).zip(order).map(|(n, source)| step(&mut data, PEER, source, day(n))).collect();
        assert_eq!(steps[5], Keep, "{steps:?}");
        if let Source::Provided(files) = last {
            assert!(mounted(&data, Port::Peer) == *files && !data.contains_key("peer-ca.key"));
        }
    }
}

#[test]
fn a_provided_bundle_that_overlaps_still_arrives_before_its_certificate() {
    let mut data = issued(PEER);
    let mut files = mounted(&issued(PEER), Port::Peer);
    files.bundle += &mounted(&data, Port::Peer).bundle;
    let source = Source::Provided(files);
    assert_eq!(step(&mut data, PEER, &source, day(1)), Trust);
    assert!(matches!(step(&mut data, PEER, &source, day(1)), RotationStep::Wait(_)));
    assert_eq!([2, 3].map(|n| step(&mut data, PEER, &source, day(n))), [Replace, Keep]);
}

#[test]
fn any_damaged_key_is_repaired() {
    for suffix in [CHAIN, KEY, BUNDLE, CA_KEY, PROGRESS] {
        let mut data = issued(PEER);
        data.insert(key(Port::Peer, suffix), ByteString(vec![0xff]));
        advance(&mut data, PEER, &ISSUED, None, day(1)).unwrap();
        let expected = if suffix == CA_KEY { [Replace, Prune] } else { [Keep, Keep] };
        assert_eq!([2, 3].map(|n| step(&mut data, PEER, &ISSUED, day(n))), expected, "{suffix}");
    }
}

#[test]
fn an_unusable_secret_is_explained_without_its_content() {
    let [good, other] = [(); 2].map(|()| mounted(&issued(PEER), Port::Peer));
    let elsewhere = mounted(&issued(Subject { cluster: "other", ..PEER }), Port::Peer);
    for (files, days, expected) in [
        (Files { key: other.key, ..good.clone() }, 0, "tls.key: does not go with"),
        (Files { bundle: other.bundle, ..good.clone() }, 0, "tls.crt: must be signed by"),
        (Files { bundle: good.key.clone(), ..good.clone() }, 0, "ca.crt: holds no certificate"),
        (mounted(&issued(ADMIN), Port::Admin), 0, "both server and client use"),
        (elsewhere, 0, "must have the DNS name hw.shop.peer.headwater.internal"),
        (good.clone(), 91, "tls.crt: expired at 2027-04-15"),
        (good, -1, "tls.crt: is not valid before"),
    ] {
        let data = [("tls.crt", &files.chain), ("tls.key", &files.key), ("ca.crt", &files.bundle)];
        let data = data.map(|(key, text)| (key.to_owned(), ByteString(text.clone().into()))).into();
        let why = Files::provided(&data, PEER, day(days)).err().unwrap().to_string();
        assert!(why.contains(expected) && files.key.lines().all(|line| !why.contains(line)), "{why}");
    }
}

#[test]
fn a_certificate_that_never_expires_has_a_valid_date() {
    assert!(expiring("client", 253_402_300_799).not_after.starts_with("9999-12-30T"));
}

#[test]
fn a_certificate_is_valid_for_its_names_wildcards_and_addresses() {
    let names = ["*.nats.example.com".to_owned(), "192.0.2.1".to_owned()];
    let chain = rcgen::generate_simple_self_signed(names).unwrap().cert.pem();
    let hosts = ["hw-0.nats.example.com", "192.0.2.1", "nats.example.com", "hw-0.example.com"];
    assert_eq!(hosts.map(|host| is_valid_for(&chain, host)), [true, true, false, false]);
    assert!(!is_valid_for("", hosts[0]));
}
