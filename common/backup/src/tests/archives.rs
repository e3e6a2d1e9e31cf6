//! Tests of packed backups.

use super::contents;
use crate::archive::unpack;

use std::io::{self, Write};

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn tar(files: &[&[u8]]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (number, file) in files.iter().enumerate() {
        let mut header = tar::Header::new_gnu();
        header.set_size(file.len() as u64);
        archive.append_data(&mut header, format!("backup/{number}"), *file).unwrap();
    }
    archive.into_inner().unwrap()
}

fn zip(files: &[&[u8]]) -> Vec<u8> {
    let mut archive = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
    for (number, file) in files.iter().enumerate() {
        archive.start_file(format!("../{number}"), zip::write::SimpleFileOptions::default()).unwrap();
        archive.write_all(file).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

fn unpacked(mut packed: &[u8]) -> Result<Vec<u8>, String> {
    let mut output = Vec::new();
    unpack(&mut packed, &std::env::temp_dir(), &mut output)
        .map(|()| output)
        .map_err(|error| error.to_string())
}

#[test]
fn the_only_backup_in_an_archive_is_found() {
    let backup = contents(1);
    let files = [&b"notes"[..], &backup, &gzip(b"certificates")];
    for packed in [gzip(&backup), zip(&files), tar(&files), gzip(&tar(&files))] {
        assert!(unpacked(&packed).unwrap() == backup);
        assert!(unpacked(&packed[..packed.len() / 2]).is_err());
    }
    assert!(unpacked(&tar(&[&backup, &backup])).unwrap_err().contains("both backup/0 and backup/1"));
    assert!(unpacked(&zip(&[b"notes"])).unwrap_err().contains("no etcd snapshot"));
}
