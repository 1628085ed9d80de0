//! A Rust program written against a release keeps compiling.

#![expect(clippy::disallowed_methods, reason = "reads and writes sources, not a store")]

use std::fs;
use std::path::Path;

use headwater_tidy::api::Api;

#[test]
fn every_released_api_still_holds() {
    let tidy = Path::new(env!("CARGO_MANIFEST_DIR"));
    let api = Api::read(&tidy.join("../..")).unwrap();
    let snapshots: Vec<_> = fs::read_dir(tidy.join("api")).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(!snapshots.is_empty());
    for file in snapshots {
        let snapshot = fs::read_to_string(&file).unwrap();
        assert!(snapshot.lines().count() > 5000, "{} is cut short", file.display());
        let breaks = api.breaks(&snapshot).join("\n");
        assert!(breaks.is_empty(), "restore these, and leave {} as it is:\n{breaks}", file.display());
    }
}

const RELEASED: &str = r#"
    use std::time::Duration;
    use headwater_core::Id;
    pub use inner::{Moved, helper as renamed};
    pub use glob::*;
    mod inner {
        pub struct Moved;
        pub fn helper() -> Unnamed { Unnamed { size: 0 } }
        pub struct Unnamed { pub size: u8 }
        pub(crate) fn internal(_: u8) {}
    }
    mod glob { pub fn starred() {} }
    pub mod open { pub const LIMIT: usize = 1; pub static NAME: &str = ""; }
    type Count = u32;
    pub type Callback = fn(u8);
    pub fn wait(time: Duration, id: Id) -> Count { 0 }
    pub fn send<T: Clone>(value: T) {}
    pub async fn later() {}
    pub fn take(moved: Moved) {}
    #[cfg(feature = "sim")] pub fn simulated() {}
    #[derive(Clone, Debug)] pub struct Point { pub x: u8, pub y: u8 }
    #[derive(Default)] pub struct Counts { pub sent: u8 }
    #[derive(Default)] pub struct NodeConfig { pub port: u16 }
    pub struct PeerConfig { pub host: u32 }
    pub struct Opaque { pub shown: u8, secret: u8 }
    pub struct Pair(pub u8);
    #[non_exhaustive] pub struct Report { pub lines: u8 }
    pub enum Mode { Fast, Slow { by: u8 }, Other(u8) }
    pub enum Code { First = 1 }
    #[non_exhaustive] pub enum Reason { Full }
    #[derive(thiserror::Error)] pub enum Failure { Io(#[from] std::io::Error) }
    impl Point { pub const ZERO: u8 = 0; pub const fn new() -> Self { loop {} } pub fn get(&self) {} fn hidden() {} }
    impl Iterator for Point { type Item = u8; }
    impl From<Point> for u64 {}
    pub trait Port: Send { fn must(&self); fn may(&self) {} }
    impl Port for Pair {}
    macro_rules! words {
        ($name:ident: $($(#[$doc:meta])* $word:ident),+) => { pub enum $name { $($(#[$doc])* $word),+ } };
    }
    words!(Color: Red, #[doc = "grass"] Green);
    #[kube(kind = "Stream", status = "Report")] pub struct StreamSpec {}
    #[cfg(test)] pub fn only_in_tests() {}
"#;

fn api(code: &str) -> Api {
    let root = tempfile::tempdir().unwrap();
    for (directory, name, code) in [("node", "headwater", code), ("node/core", "headwater-core", "pub struct Id;")] {
        let directory = root.path().join(directory);
        fs::create_dir_all(directory.join("src")).unwrap();
        fs::write(directory.join("Cargo.toml"), format!("[package]\nname = \"{name}\"\n")).unwrap();
        fs::write(directory.join("src/lib.rs"), code).unwrap();
    }
    Api::read(root.path()).unwrap()
}

fn breaks_after(edits: &[(&str, &str)]) -> String {
    let edited = edits.iter().fold(RELEASED.to_owned(), |code, (from, to)| {
        assert_eq!(code.matches(from).count(), 1, "{from}");
        code.replace(from, to)
    });
    api(&edited).breaks(&api(RELEASED).snapshot("")).join("\n")
}

#[test]
fn each_kind_of_break_is_named() {
    for (from, to, named) in [
        ("pub async fn later() {}", "", "later fn"),
        ("pub fn wait", "pub(crate) fn wait", "wait fn"),
        ("pub fn wait", "#[cfg(test)] pub fn wait", "wait fn"),
        ("pub fn wait", "#[cfg(feature = \"x\")] pub fn wait", "wait fn"),
        ("pub mod open", "mod open", "open::LIMIT const"),
        (", helper as renamed", "", "renamed fn"),
        ("pub use glob::*;", "", "starred fn"),
        ("id: Id)", "id: Id, more: u8)", "wait fn"),
        ("std::time::Duration", "jiff::Duration", "wait fn"),
        ("use headwater_core::Id;", "pub struct Id;", "wait fn"),
        ("type Count = u32", "type Count = u64", "wait fn"),
        ("fn(u8);", "fn(u16);", "Callback is"),
        ("T: Clone", "T: Clone + Send", "send fn"),
        ("async fn later", "fn later", "later fn"),
        ("LIMIT: usize", "LIMIT: u64", "LIMIT const"),
        ("NAME: &str", "NAME: &[u8]", "NAME static"),
        ("pub const ZERO", "const ZERO", "Point::ZERO const"),
        ("pub const fn new", "pub fn new", "Point::new evaluates"),
        ("get(&self)", "get(&mut self)", "Point::get fn"),
        ("pub x: u8", "pub x: u16", "Point.x field"),
        ("pub shown", "shown", "Opaque.shown field"),
        ("pub size: u8", "pub size: u16", "Unnamed.size field"),
        ("pub y: u8", "pub y: u8, pub z: u8", "Point has only"),
        ("pub y: u8", "pub y: u8, z: u8", "Point has only"),
        ("pub struct Point", "#[non_exhaustive] pub struct Point", "Point has only"),
        ("pub struct Point", "pub struct Point<T>", "Point struct"),
        ("Pair(pub u8)", "Pair(pub u8, pub u8)", "Pair has only"),
        ("pub struct Moved;", "pub struct Moved {}", "Moved has nothing"),
        ("pub sent: u8", "pub sent: u8, pub lost: u8", "Counts has only"),
        ("pub host: u32", "pub host: u32, pub zone: u8", "PeerConfig has only"),
        ("pub port: u16", "pub port: u16, tls: bool", "NodeConfig takes"),
        ("Fast,", "Fast, Faster,", "Mode has only"),
        ("Fast,", "Fast, #[doc(hidden)] Faster,", "Mode has only"),
        ("pub enum Mode", "#[non_exhaustive] pub enum Mode", "Mode has only"),
        ("{ Full }", "{ Empty }", "Reason::Full variant"),
        ("by: u8", "by: u8, why: u8", "Mode::Slow variant"),
        ("Other(u8)", "Other(u16)", "Mode::Other.0 field"),
        ("First = 1", "First = 2", "Code::First variant"),
        ("Green)", "Green, Blue)", "Color has only"),
        ("Clone, Debug", "Debug", "Point implements"),
        ("#[from] ", "", "Failure implements"),
        ("type Item = u8", "type Item = u16", "Point implements"),
        ("impl Port for Pair {}", "", "Pair implements"),
        ("impl From<Point> for u64 {}", "", "for u64"),
        ("fn must(&self);", "fn must(&self); fn also(&self);", "Port requires"),
        ("fn may(&self) {}", "fn may(&self);", "Port requires"),
        ("fn may(&self) {}", "", "Port::may fn"),
        ("fn must(&self);", "fn must(&self) -> u8;", "Port::must fn"),
        ("fn must(&self);", "fn must(&self); fn any<T>(&self) {}", "Port allows dyn"),
        ("Port: Send", "Port: Send + Sync", "Port extends"),
        ("kind = \"Stream\"", "kind = \"Log\"", "Stream struct"),
    ] {
        let found = breaks_after(&[(from, to)]);
        assert!(found.contains(named), "{from:?} to {to:?} should name {named:?}:\n{found}");
    }
}

#[test]
fn compatible_changes_pass() {
    let changes: &[&[(&str, &str)]] = &[
        &[("pub fn wait", "#[doc(hidden)] pub fn wait"), ("pub mod open", "#[doc(hidden)] pub mod open")],
        &[("pub fn wait", "pub fn new() {} pub const fn wait"), ("time: Duration", "mut span: std::time::Duration")],
        &[("-> Count", "-> u32"), ("-> Self", "-> Point"), ("id: Id)", "id: Id,)")],
        &[("internal(_: u8)", "internal()"), ("fn hidden() {}", ""), ("pub fn only_in_tests", "fn gone")],
        &[("#[cfg(feature = \"sim\")]", "")],
        &[("secret: u8", "other: u16, pub more: u8"), ("pub lines: u8", "pub lines: u8, pub words: u8")],
        &[("pub port: u16", "pub port: u16, pub tls: bool"), ("{ Full }", "{ Full, Empty }")],
        &[("Clone, Debug)]", "Clone, Copy)]"), ("impl Port for", "impl std::fmt::Debug for Point {} impl Port for")],
        &[("fn must(&self);", "fn must(&self) {} fn also(&self) {}")],
        &[("pub use glob::*;", "pub use glob::starred; pub use inner::Unnamed;")],
        &[("pub struct Moved;", "pub struct Arrived; pub use Arrived as Moved;"), ("{Moved,", "{Arrived, Moved,")],
        &[("pub struct Pair(pub u8);", "pub struct Couple(pub u8); pub type Pair = Couple;")],
    ];
    for edits in changes {
        assert_eq!(breaks_after(edits), "", "{edits:?}");
    }
}

/// Every name that contains `secret` is hidden, by its own attribute or by that of what leads to it.
const PARTLY_HIDDEN: &str = r#"
    #[doc(hidden)] pub fn secret_function() -> private::SecretResult { loop {} }
    #[doc(hidden)] pub mod secret_module {
        pub struct Shown { pub field: u8 }
        pub mod nested { pub const LIMIT: u8 = 0; }
    }
    pub use secret_module::Shown;
    pub mod secret_inside { #![doc(hidden)] pub fn inner() {} }
    mod private {
        pub struct SecretResult { pub size: u8 }
        pub struct SecretExport;
        impl SecretExport { pub fn method() {} }
        #[doc(hidden)] pub struct SecretItem;
        pub mod starred { pub fn secret_starred() {} }
    }
    #[doc(hidden)] pub use private::{SecretExport, starred::*};
    pub use private::SecretItem;
    #[doc(hidden)] pub use Point as ASecretName;
    #[doc(hidden)] pub type SecretAlias = Point;
    #[doc(hidden)] #[derive(Clone)] pub struct SecretType { pub inner: u8 }
    impl SecretType { pub fn new() {} }
    #[doc(hidden)] pub trait SecretTrait { fn call(&self); }
    #[derive(Clone)] pub struct Point { pub x: u8, #[doc(hidden)] pub secret_field: u8 }
    impl Point { pub fn get(&self) {} #[doc(hidden)] pub fn secret_method() {} #[doc(hidden)] pub const SECRET: u8 = 0; }
    #[doc(hidden)] impl Point { pub fn secret_block() {} }
    #[doc(hidden)] impl other::SecretForeign for Point {}
    impl SecretTrait for Point {}
    impl From<SecretType> for Point {}
    impl From<SecretType> for u64 {}
    pub enum Mode { Fast, Slow { by: u8, #[doc(hidden)] secret_why: u8 }, #[doc(hidden)] SecretVariant(u8) }
    pub trait Port { fn must(&self); #[doc(hidden)] fn secret_default(&self) {} }
    pub trait Sealed { #[doc(hidden)] fn secret_required(&self); }
"#;

/// The same library with nothing hidden.
fn unhidden() -> String {
    PARTLY_HIDDEN.replace("#[doc(hidden)]", "").replace("#![doc(hidden)]", "")
}

#[test]
fn a_snapshot_omits_hidden_items_and_keeps_the_rest() {
    let snapshot = api(PARTLY_HIDDEN).snapshot("");
    assert!(!snapshot.to_lowercase().contains("secret"), "{snapshot}");
    let shown = "
        #[derive(Clone)] pub struct Point { pub x: u8 }
        impl Point { pub fn get(&self) {} }
        pub struct Shown { pub field: u8 }
        pub enum Mode { Fast, Slow { by: u8 } }
        pub trait Port { fn must(&self); }
        pub trait Sealed {}
    ";
    for code in [PARTLY_HIDDEN, shown] {
        assert_eq!(api(code).breaks(&snapshot).join("\n"), "");
    }
    let found = api("").breaks(&snapshot).join("\n");
    for kept in ["Shown.field", "Point.x", "Point::get", "Point implements Clone", "Slow.by", "Port requires must"] {
        assert!(found.contains(kept), "{kept} is not guarded:\n{snapshot}");
    }
}

#[test]
fn a_snapshot_keeps_the_hidden_items_that_an_earlier_one_lists() {
    let earlier = api(&unhidden()).snapshot("");
    assert!(earlier.contains("secret_module::nested::LIMIT"), "{earlier}");
    let grown = PARTLY_HIDDEN
        .replace("pub const LIMIT", "pub fn added() {} pub const LIMIT")
        .replace("impl SecretType {", "impl other::Added for SecretType {} impl SecretType { pub fn added() {}");
    assert_eq!(api(&grown).snapshot(&earlier), earlier);
}

#[test]
fn a_snapshot_omits_a_hidden_library() {
    let snapshot = api("#![doc(hidden)] pub fn secret() {}").snapshot("");
    assert!(snapshot.contains("headwater_core::Id") && !snapshot.contains("secret"), "{snapshot}");
}
