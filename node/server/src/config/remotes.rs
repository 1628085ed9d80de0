//! The `--remotes-file` flag.

use std::path::{Path, PathBuf};

use headwater_host::watched_files::{Contents, Unusable, Watched, WatchedFile};
use headwater_remote::RemotesFile;

use super::NodeArgs;

pub(super) fn open(args: &NodeArgs, backup: &Contents, problems: &mut Vec<String>) -> Option<Watched<RemotesFile>> {
    let path = PathBuf::from(args.remotes_file.as_ref()?);
    let directory = path.parent().map(Path::to_owned).unwrap_or_default();
    let parse = move |texts: &[String]| RemotesFile::parse(&texts[0], &directory).map_err(Unusable::from);
    let files = vec![WatchedFile { flag: "--remotes-file", path }];
    Watched::open_or_restore(files, parse, backup).map_err(|why| problems.push(why.to_string())).ok()
}
