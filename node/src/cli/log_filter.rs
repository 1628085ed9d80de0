//! `HEADWATER_LOG` names modules as `headwater::NAME`, whichever crate holds their code.

/// The log targets of the modules that are not simply `headwater_server::NAME`.
const TARGETS: &[(&str, &[&str])] = &[
    ("balance", &["server::cluster::balance"]),
    ("broker", &["broker"]),
    ("client", &["broker::client", "broker::tls"]),
    ("format_level", &["server::meta::formats", "server::cluster::level_raiser"]),
    ("identity", &["server::store::open"]),
    ("jetstream", &["server::jetstream", "server::shard::forwards", "server::shard::held"]),
    ("join", &["server::cluster::join", "server::cluster::members", "server::cluster::meta_member"]),
    ("mount", &["server::store::mount", "platform::linux::mount"]),
    ("node", &["server::boot", "server::cluster::follow", "server::cluster::quarantine"]),
    ("planner", &["server::admin::streams::planner"]),
    ("raft", &["raft"]),
    ("regroup", &["server::cluster::regroup"]),
    ("repair", &["server::store::repair", "server::admin::node::repairs"]),
    ("space", &["server::cluster::space_watch"]),
    ("stream", &["replica"]),
    ("transport", &["transport"]),
    ("watchdog", &["server::runtime::watchdog"]),
    ("watched_files", &["host::watched_files"]),
];

/// Adds a directive for each target that a `headwater::NAME` directive stands for.
pub(super) fn expand(filter: &str) -> String {
    // The filter would take `warning` for the name of a module, and log nothing.
    let spelled = |directive: &str| {
        let (module, level) = directive.split_at(directive.rfind('=').map_or(0, |at| at + 1));
        format!("{module}{}", if level.eq_ignore_ascii_case("warning") { "warn" } else { level })
    };
    let given: Vec<String> = filter.split(',').map(str::trim).map(spelled).collect();
    let mut directives = given.clone();
    for path in given.iter().filter_map(|directive| directive.strip_prefix("headwater::")) {
        let (module, rest) = path.split_at(path.find([':', '=', '[']).unwrap_or(path.len()));
        match TARGETS.iter().find(|(name, _)| *name == module) {
            Some((_, targets)) => directives.extend(targets.iter().map(|target| format!("headwater_{target}{rest}"))),
            None => directives.push(format!("headwater_server::{path}")),
        }
    }
    directives.join(",")
}

#[cfg(test)]
mod tests {
    #[test]
    fn warning_is_a_level() {
        assert_eq!(super::expand("WARNING,audit=info"), "warn,audit=info");
    }

    #[test]
    fn a_module_is_found_in_its_crate() {
        let filter = "warn,headwater::admin=info,headwater::raft::group=off,openraft=error";
        assert_eq!(super::expand(filter), format!("{filter},headwater_server::admin=info,headwater_raft::group=off"));
    }
}
