//! Reading values and text from files and standard input.

use crate::error::CliError;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The size limit for a value read from a file or standard input. It is larger than any node accepts.
const VALUE_BYTES_MAX: u64 = 16 << 20;

/// Reads a value from standard input, up to [`VALUE_BYTES_MAX`].
pub(crate) fn value() -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    let read = io::stdin().lock().take(VALUE_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| CliError::Usage(format!("cannot read standard input: {error}")))?;
    if bytes.len() as u64 > VALUE_BYTES_MAX {
        let why = "standard input has more than 16 MiB, which is too much for a value";
        return Err(CliError::Usage(why.to_owned()));
    }
    Ok(bytes)
}

/// Reads a value from a file byte for byte, up to [`VALUE_BYTES_MAX`].
pub(crate) fn bytes_in(file: &Path) -> Result<Vec<u8>, CliError> {
    let name = file.display();
    let mut bytes = Vec::new();
    let read = open(file).and_then(|file| file.take(VALUE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| CliError::Usage(format!("cannot read {name}: {error}")))?;
    if bytes.len() as u64 > VALUE_BYTES_MAX {
        return Err(CliError::Usage(format!("{name} has more than 16 MiB, which is too much for a value")));
    }
    Ok(bytes)
}

/// Opens a file for reading, or standard input if the path is `-`.
pub(crate) fn open(file: &Path) -> io::Result<Box<dyn Read>> {
    if file.as_os_str() == "-" { Ok(Box::new(io::stdin().lock())) } else { Ok(Box::new(File::open(file)?)) }
}

/// Reads a text file, or standard input if the path is `-`, and removes any byte order mark.
pub(crate) fn text(file: &Path) -> Result<String, CliError> {
    let name = file.display();
    let mut bytes = Vec::new();
    let read = open(file).and_then(|mut file| file.read_to_end(&mut bytes));
    read.map_err(|error| CliError::Usage(format!("cannot read {name}: {error}")))?;
    balsa_wire::text::decode(&bytes).ok_or_else(|| CliError::Usage(format!("{name} is not UTF-8")))
}
