//! `headwater` with nats-server's flags in place of a command.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use headwater_admin::lists::capped;
use headwater_admin::table::printable;
use headwater_nats_config::{Action, Flags};
use headwater_server::config::nats::{self, Loaded};

use super::log_file::{self, Rotation};
use super::logging::{self, Output};
use super::{LISTED_MAX, signal};

const HELP: &str = "\
Run a node with nats-server's flags. `headwater --help` lists the other commands.

  -c, --config FILE           Configuration file in nats-server's format; flags override it
  -t                          Check the configuration and exit
  -a, --addr HOST             Listen address [default: 0.0.0.0]
  -p, --port PORT             Client port; -1 picks a free one [default: 4222]
  -m, --http_port PORT        Monitoring port; -ms serves HTTPS
  -n, --name NAME             Node name
  -js, --jetstream            JetStream, which is always on
  -sd, --store_dir DIR        Data directory [default: a temporary one]
  --client_advertise ADDR     Address advertised to clients
  --user NAME --pass TEXT     Login that clients must give
  --auth TOKEN                Token that clients must give
  --tls                       Require TLS, with --tlscert FILE and --tlskey FILE
  --tlsverify                 Require client certificates signed by --tlscacert FILE
  --cluster URL               Listen address for other nodes, like nats://0.0.0.0:6222
  --routes URL,...            Other nodes
  --cluster_name NAME         Cluster name
  --cluster_advertise ADDR    Address advertised to other nodes
  --no_advertise              Do not advertise other nodes to clients
  -P, --pid FILE              Write the process id
  --ports_file_dir DIR        Write the ports to PROGRAM_PID.ports
  -l, --log FILE              Append the log to a file
  --log_size_limit BYTES      Rotate the log file at this size
  -T=false                    Log without timestamps
  -D, -DV                     Log at debug level
  -sl COMMAND[=PID|FILE]      Signal a running node: ldm, reload, reopen, term, quit or stop
  -v                          Print the version";

/// Runs a command line that is meant for nats-server.
pub(crate) fn run_if_meant() -> Option<ExitCode> {
    let command_line: Vec<OsString> = std::env::args_os().collect();
    Some(run(flags_of(&command_line)?).unwrap_or_else(|problems| super::reject(&problems, 1)))
}

/// The flags of a command line that starts with one, or that names the program `nats-server`. Under an image's
/// entrypoint, that name is the first argument.
fn flags_of(command_line: &[OsString]) -> Option<&[OsString]> {
    let (program, arguments) = command_line.split_first()?;
    let is_its_name = |word: &OsString| Path::new(word).ends_with("nats-server");
    let is_meant = match arguments.first().and_then(|first| first.to_str()) {
        None | Some("-h" | "--help" | "--version") => false,
        // Alone it prints the version, and among nats-server's flags it asks for traces.
        Some("-V") => arguments.len() > 1,
        Some(first) if first.starts_with('-') => true,
        Some(_) if is_its_name(&arguments[0]) => return Some(&arguments[1..]),
        Some(_) => false,
    };
    (is_meant || is_its_name(program)).then_some(arguments)
}

fn parse(arguments: &[OsString]) -> Option<Flags> {
    let arguments: Option<Vec<String>> = arguments.iter().map(|word| word.to_str().map(str::to_owned)).collect();
    Some(Flags::parse(&arguments?))
}

/// Whether another process is a node that was started this way.
fn is_node(command_line: &[OsString]) -> bool {
    let is_ours = |program: &OsString| ["headwater", "nats-server"].iter().any(|it| Path::new(program).ends_with(it));
    let flags = flags_of(command_line).filter(|_| command_line.first().is_some_and(is_ours)).and_then(parse);
    flags.is_some_and(|flags| flags.action == Action::Run && flags.signal().is_none())
}

fn run(arguments: &[OsString]) -> Result<ExitCode, Vec<String>> {
    headwater_server::boot::process_start();
    let flags = parse(arguments).ok_or_else(|| vec!["an argument is not UTF-8".to_owned()])?;
    if let Some(request) = flags.signal().filter(|_| flags.action == Action::Run) {
        // A misspelled flag may have been meant to name the target.
        if !flags.errors().is_empty() {
            return Err(flags.errors().to_vec());
        }
        return signal::send(request, is_node).map(|()| ExitCode::SUCCESS).map_err(|why| vec![format!("-sl: {why}")]);
    }
    let text = match flags.action {
        Action::Run => return serve(nats::load(flags)?),
        Action::Help => HELP.to_owned(),
        Action::Version => format!("headwater: v{}", env!("CARGO_PKG_VERSION")),
        Action::Test => {
            let file = flags.config.as_ref().map(|path| format!(" file {}", path.display())).unwrap_or_default();
            let loaded = nats::load(flags)?;
            for warning in capped(loaded.warnings.iter().chain(&loaded.file_warnings()), LISTED_MAX) {
                eprintln!("headwater: warning: {warning}");
            }
            format!("headwater: configuration{file} is valid")
        }
    };
    let _reader_left = writeln!(std::io::stdout(), "{}", printable(&text));
    Ok(ExitCode::SUCCESS)
}

fn serve(Loaded { config, settings, warnings }: Loaded) -> Result<ExitCode, Vec<String>> {
    let rotation = Rotation { bytes_max: settings.parsed("log-size-limit"), files_max: settings.parsed("log-max-num") };
    let file = settings.get("log-file").map(|file| {
        log_file::open(PathBuf::from(&file.text), rotation)
            .map_err(|why| vec![format!("{}: {}: {why}", file.origin, file.text)])
    });
    let filter = if settings.is_on("debug") || settings.is_on("trace") { "info,headwater=debug" } else { "info" };
    logging::start(filter, Output { file: file.transpose()?, omits_time: settings.parsed("log-time") == Some(false) });
    for warning in capped(warnings, LISTED_MAX) {
        tracing::warn!("{warning}");
    }
    Ok(super::serve(config))
}
