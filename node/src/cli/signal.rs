//! `-sl COMMAND[=TARGET]`: nats-server's way to signal a running node, for an image that has no `kill`.

use std::ffi::OsString;
use std::io::Read as _;

use rustix::process::{Pid, Signal, kill_process};
use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System, UpdateKind};

const COMMANDS: [(&str, Signal); 6] = [
    ("ldm", Signal::USR2),
    ("reload", Signal::HUP),
    ("reopen", Signal::USR1),
    ("term", Signal::TERM),
    ("quit", Signal::INT),
    ("stop", Signal::KILL),
];
const PID_FILE_BYTES_MAX: u64 = 64;

/// The target is a process id, a file that holds one, or the start of the ids of nodes and then `*`. Without it, there
/// must be exactly one node. `is_node` judges a command line.
pub(super) fn send(request: &str, is_node: fn(&[OsString]) -> bool) -> Result<(), String> {
    let (command, target) = request.split_once('=').map_or((request, None), |(name, target)| (name, Some(target)));
    let Some((_, signal)) = COMMANDS.into_iter().find(|(name, _)| *name == command) else {
        return Err(format!("unknown command {command:?}; use {}", COMMANDS.map(|(name, _)| name).join(", ")));
    };
    let pids = match target.map(|target| (target, target.strip_suffix('*'))) {
        Some((_, Some(start))) => nodes(is_node, start)?,
        Some((target, None)) => vec![pid_of(target)?],
        None => match nodes(is_node, "")? {
            one if one.len() == 1 => one,
            several => return Err(format!("several nodes are running; add =PID with one of {several:?}")),
        },
    };
    let failure = |pid: i32| Some(format!("process {pid}: {}", kill_process(Pid::from_raw(pid)?, signal).err()?));
    let failures: Vec<String> = pids.into_iter().filter_map(failure).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}

/// Never zero or negative, which would signal a whole group of processes.
fn pid_of(target: &str) -> Result<i32, String> {
    let mut text = String::new();
    if target.parse::<i64>().is_ok() || target.is_empty() {
        target.clone_into(&mut text);
    } else {
        let read = std::fs::File::open(target).and_then(|file| file.take(PID_FILE_BYTES_MAX).read_to_string(&mut text));
        read.map_err(|error| format!("{target}: {error}"))?;
    }
    let pid = text.trim().parse().ok().filter(|pid| *pid > 0);
    pid.ok_or_else(|| format!("{target:?} is neither a process id nor a file that holds one"))
}

/// The running nodes whose process ids begin with `start`. Never empty.
fn nodes(is_node: fn(&[OsString]) -> bool, start: &str) -> Result<Vec<i32>, String> {
    let mut system = System::new().map_err(|error| format!("cannot list the processes: {error}; add =PID"))?;
    let with_command = ProcessRefreshKind::nothing().with_cmd(UpdateKind::Always).without_tasks();
    system.refresh_processes_specifics(ProcessesToUpdate::All, false, with_command);
    let nodes = system.processes().iter().filter(|(_, process)| is_node(process.cmd()));
    let ids = nodes.filter_map(|(pid, _)| i32::try_from(pid.as_u32()).ok());
    let mut found: Vec<i32> = ids.filter(|pid| pid.to_string().starts_with(start)).collect();
    found.sort_unstable();
    if found.is_empty() { Err("found no node that was started with nats-server's flags".to_owned()) } else { Ok(found) }
}
