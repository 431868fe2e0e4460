//! Finds the server binary.

use std::{env, fs, path::PathBuf};

use crate::{Exit, Failure};

/// The path of the server binary: `named`, or `holdfast` in the directory of this program.
pub(super) fn find(named: &str) -> Result<PathBuf, Failure> {
    let path = match named {
        "" => env::current_exe()
            .map_err(|error| {
                Failure::new(Exit::Error, format!("cannot find this program: {error}"))
            })?
            .with_file_name("holdfast"),
        path => PathBuf::from(path),
    };
    // Make the path absolute: a relative one might be searched in PATH or from another directory.
    fs::canonicalize(&path).map_err(|error| {
        let path = path.display();
        let text = format!("{path}: {error}; name the server's program with --holdfast");
        Failure::new(Exit::BadArguments, text)
    })
}
