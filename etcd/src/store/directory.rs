//! The store's directory.
//!
//! ```text
//! GENERATION      the format and the generation in use, as in "1 7\n"
//! <generation>/   a RocksDB database
//! corrupt/        the databases that were in use when corruption was last found
//! ```
//!
//! A restore fills and flushes the next generation, then replaces `GENERATION`. A crash leaves either state whole.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use bequest_storage::unstable::newer_rocksdb;

use super::database::Database;
use super::error::Fault;

const FORMAT: u64 = 1;
const POINTER: &str = "GENERATION";
const CORRUPT: &str = "corrupt";
/// Each restore takes the next number, so one that is further ahead is no generation. It may be an operator's dated copy.
const GENERATIONS_AHEAD_MAX: u64 = 1_000;

pub(super) struct Directory {
    path: PathBuf,
    /// The highest generation that was opened or created. Numbers are not reused, because a replaced database stays
    /// open until its last read ends.
    newest: u64,
}

impl Directory {
    pub(super) fn new(path: &Path) -> Result<Self, Fault> {
        let directory = Self { path: path.to_owned(), newest: 0 };
        fs::create_dir_all(path).map_err(|error| directory.fault(&error))?;
        Ok(directory)
    }

    /// Opens the database in use, or an empty one if the directory is new.
    pub(super) fn open(&mut self) -> Result<Database, Fault> {
        let generations = self.generations().map_err(|error| self.fault(&error))?;
        if let Some((found, linked)) = generations.iter().find_map(|number| newer_rocksdb(&self.path_of(*number))) {
            let path = self.path.display();
            return Err(Fault::Unsupported(format!("the data of RocksDB {found} in {path} with RocksDB {linked}")));
        }
        let Some(generation) = self.read_pointer()? else {
            if !generations.is_empty() {
                return Err(Fault::corrupt("the file GENERATION is missing"));
            }
            let database = self.create_next()?;
            self.switch_to(&database)?;
            return Ok(database);
        };
        self.newest = generation;
        let database = Database::open(&self.path_of(generation))?;
        self.remove_unused().map_err(|error| self.fault(&error))?;
        Ok(database)
    }

    /// Creates an empty database, which is removed again unless it is passed to [`switch_to`](Self::switch_to).
    pub(super) fn create_next(&mut self) -> Result<Database, Fault> {
        self.newest += 1;
        Database::create(&self.path_of(self.newest))
    }

    /// Durably makes `database`, which was created last, the one in use.
    pub(super) fn switch_to(&self, database: &Database) -> Result<(), Fault> {
        database.flush()?;
        // After a failure the pointer may name either database.
        database.keep(true);
        self.write_pointer().map_err(|error| self.fault(&error))
    }

    /// Moves the databases aside, in place of any that were moved before, and returns where they are.
    pub(super) fn move_aside(&self) -> Result<PathBuf, Fault> {
        let aside = self.path.join(CORRUPT);
        let moved = || {
            unless_missing(fs::remove_dir_all(&aside))?;
            fs::create_dir(&aside)?;
            for generation in self.generations()? {
                fs::rename(self.path_of(generation), aside.join(generation.to_string()))?;
            }
            unless_missing(fs::remove_file(self.path.join(POINTER)))
        };
        moved().map_err(|error| self.fault(&error))?;
        Ok(aside)
    }

    fn read_pointer(&self) -> Result<Option<u64>, Fault> {
        let read = unless_missing(fs::read(self.path.join(POINTER))).map_err(|error| self.fault(&error))?;
        let Some(bytes) = read else { return Ok(None) };
        let text = String::from_utf8_lossy(&bytes);
        let mut numbers = text.split_ascii_whitespace().map(|word| word.parse::<u32>().ok().map(u64::from));
        match (numbers.next().flatten(), numbers.next().flatten()) {
            (Some(FORMAT), Some(generation)) => Ok(Some(generation)),
            (Some(format), _) if format > FORMAT => {
                Err(Fault::Unsupported(format!("directory format {format} in {}", self.path.display())))
            }
            _ => Err(Fault::corrupt("the file GENERATION is malformed")),
        }
    }

    fn write_pointer(&self) -> io::Result<()> {
        let directory = File::open(&self.path)?;
        // The database's own directory must be durable before anything names it.
        directory.sync_all()?;
        let temporary = self.path.join(POINTER).with_extension("new");
        let mut file = File::create(&temporary)?;
        writeln!(file, "{FORMAT} {}", self.newest)?;
        file.sync_all()?;
        fs::rename(temporary, self.path.join(POINTER))?;
        directory.sync_all()
    }

    fn remove_unused(&self) -> io::Result<()> {
        let is_unused =
            |generation: &u64| *generation != self.newest && *generation <= self.newest + GENERATIONS_AHEAD_MAX;
        for generation in self.generations()?.into_iter().filter(is_unused) {
            unless_missing(fs::remove_dir_all(self.path_of(generation)))?;
        }
        Ok(())
    }

    fn generations(&self) -> io::Result<Vec<u64>> {
        let mut generations = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            generations.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
        }
        Ok(generations)
    }

    fn path_of(&self, generation: u64) -> PathBuf {
        self.path.join(generation.to_string())
    }

    fn fault(&self, error: &io::Error) -> Fault {
        Fault::Disk(format!("path={}: {error}", self.path.display()))
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
