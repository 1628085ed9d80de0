//! The files that command-line paths stand for: a file, a directory, a pipe, or `-` for standard input.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Stops an endless pipe, or a data file that was named by mistake.
const FILE_MIB_MAX: u64 = 256;
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// One input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// Its name in messages.
    pub name: String,
    /// Its bytes, or why they cannot be read.
    pub content: Result<Vec<u8>, String>,
}

/// The result of [`Sources::load`].
#[derive(Debug, Default)]
pub struct Loaded {
    /// In the order of the paths, and by name within a directory.
    pub files: Vec<File>,
    /// The paths that contributed nothing, each with a message.
    pub skipped: Vec<(String, &'static str)>,
}

/// Paths that can be loaded repeatedly.
#[derive(Debug)]
pub struct Sources {
    paths: Vec<PathBuf>,
    recursive: bool,
    /// A pipe can be read only once.
    pipes: HashMap<PathBuf, File>,
}

impl Sources {
    /// With `recursive`, subdirectories are read too.
    pub fn new(paths: Vec<PathBuf>, recursive: bool) -> Self {
        Self { paths, recursive, pipes: HashMap::new() }
    }

    /// Reads the current content. A file that several paths lead to is read once.
    pub fn load(&mut self) -> Loaded {
        let mut walk = Walk { sources: self, visited: HashSet::new(), loaded: Loaded::default() };
        for path in walk.sources.paths.clone() {
            walk.visit(&path);
        }
        walk.loaded
    }
}

struct Walk<'a> {
    sources: &'a mut Sources,
    /// Canonical paths, which also end a loop of symbolic links.
    visited: HashSet<PathBuf>,
    loaded: Loaded,
}

impl Walk<'_> {
    fn visit(&mut self, path: &Path) {
        if !self.visited.insert(path.canonicalize().unwrap_or_else(|_| path.to_owned())) {
            return;
        }
        let name = path.display().to_string();
        let open = || file(&name, fs::File::open(path).and_then(read_all));
        let pipe = self.sources.pipes.entry(path.to_owned());
        let found = match path.metadata() {
            _ if name == "-" => pipe.or_insert_with(|| file("standard input", read_all(io::stdin()))).clone(),
            Ok(kind) if kind.is_dir() => match self.directory(path) {
                Ok(()) => return,
                Err(error) => file(&name, Err(error)),
            },
            Ok(kind) if !kind.is_file() || path.starts_with("/dev/fd") => pipe.or_insert_with(open).clone(),
            Err(_) if name.contains("://") => file("a URL", Err(io::Error::other("download it and pass the file"))),
            _ => open(),
        };
        self.loaded.files.push(found);
    }

    fn directory(&mut self, dir: &Path) -> io::Result<()> {
        let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        if paths.is_empty() {
            self.loaded.skipped.push((dir.display().to_string(), "the directory is empty"));
        }
        for path in &paths {
            let extension = path.extension().unwrap_or_default();
            let is_manifest = EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known));
            if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")) {
                // Editors and macOS leave files such as `.#a.yaml` and `._a.yaml`.
                self.skip(path, "skipped: it is hidden");
            } else if path.is_dir() && !self.sources.recursive {
                self.skip(path, "skipped: use --recursive to read subdirectories");
            } else if path.is_dir() || is_manifest {
                self.visit(path);
            } else {
                self.skip(path, "skipped: the name does not end in .yaml, .yml or .json");
            }
        }
        Ok(())
    }

    fn skip(&mut self, path: &Path, why: &'static str) {
        if !self.sources.paths.iter().any(|named| named == path) {
            self.loaded.skipped.push((path.display().to_string(), why));
        }
    }
}

fn file(name: &str, content: io::Result<Vec<u8>>) -> File {
    File { name: name.to_owned(), content: content.map_err(|error| format!("cannot be read: {error}")) }
}

fn read_all(input: impl Read) -> io::Result<Vec<u8>> {
    let (mut bytes, mut limited) = (Vec::new(), input.take((FILE_MIB_MAX << 20) + 1));
    limited.read_to_end(&mut bytes)?;
    if limited.limit() == 0 {
        return Err(io::Error::other(format!("it is larger than {FILE_MIB_MAX} MiB; split it")));
    }
    Ok(bytes)
}
