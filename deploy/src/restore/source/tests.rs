use super::*;
use crate::sample::header;
use balsa_backup::BackupName;
use balsa_etcd_snapshot::testing::etcd_3_6;
use balsa_wire::backup::{Header, Writer};
use balsa_wire::time;
use std::io::Read;
use std::path::Path;

fn verify(file: &Path, at: Option<&str>) -> Outcome<Source> {
    let at_ms = at.map(|at| time::parse(at).unwrap());
    verify_here(&Location::Local(file.into()), &SourceArgs { at_ms, ..SourceArgs::default() })
}

/// Writes a scheduled backup that was taken on the hour `hour`, and returns its path.
fn write_backup(directory: &Path, hour: u64) -> PathBuf {
    let (mut writer, mut bytes) = Writer::begin(&Header { revision: hour, ..header() });
    bytes.extend(writer.chunk(b"rows"));
    bytes.extend(b"rows");
    bytes.extend(writer.end());
    let name = BackupName { time_ms: hour * 3_600_000, cluster: 1, revision: hour, is_encrypted: false };
    let path = directory.join(name.to_string());
    std::fs::write(&path, bytes).unwrap();
    path
}

#[test]
fn a_directory_gives_its_newest_undamaged_backup() {
    let directory = tempfile::tempdir().unwrap();
    let [first, second, third] = [1, 2, 3].map(|hour| write_backup(directory.path(), hour));
    File::options().write(true).open(third).unwrap().set_len(30).unwrap();
    let source = verify(directory.path(), None).unwrap();
    let text = source.to_string();
    assert!(text.starts_with(&format!("{}: revision 2,", second.display())), "{text}");
    assert!(text.ends_with("damaged: 1"), "{text}");
    let (arguments, Input::Upload { mut file, .. }) = source.for_pod() else { panic!("{source:?}") };
    assert_eq!(arguments, ["-"]);
    let mut uploaded = Vec::new();
    file.read_to_end(&mut uploaded).unwrap();
    assert_eq!(uploaded, std::fs::read(&second).unwrap());

    let earlier = verify(directory.path(), Some("1970-01-01 01:59")).unwrap();
    assert_eq!((Path::new(&earlier.name), earlier.skipped), (first.as_path(), 0));
    assert!(verify(&second, Some("1970-01-01 01:59")).unwrap_err().to_string().contains("a single file"));
}

#[test]
fn a_pod_reads_only_what_the_installation_has_access_to() {
    let volume = tempfile::tempdir().unwrap();
    let own_file = write_backup(volume.path(), 1).display().to_string();
    let on_volume = volume.path().join("orders").display().to_string();
    let all = BackupSettings {
        has_credentials: true,
        directory: Some(volume.path().into()),
        ..BackupSettings::default()
    };
    let by_pod = |location: &str, args: &SourceArgs, settings: &BackupSettings| {
        is_read_by_pod(&location.parse().unwrap(), args, settings)
    };
    let plain = SourceArgs::default();
    for location in ["s3://bucket/orders/", &on_volume] {
        assert!(by_pod(location, &plain, &all), "{location}");
        assert!(!by_pod(location, &plain, &BackupSettings::default()), "{location}");
        assert!(!by_pod(location, &SourceArgs { local: true, ..plain.clone() }, &all), "{location}");
        let with_key = SourceArgs { backup_key: Some("key".into()), ..plain.clone() };
        assert!(!by_pod(location, &with_key, &all), "{location}");
    }
    assert!(!by_pod(&own_file, &plain, &all) && !by_pod("elsewhere", &plain, &all));
}

#[test]
fn a_pod_gets_the_exact_time() {
    for ms in [1_772_375_400_000, 1_772_375_400_007, 1_772_375_400_999] {
        assert_eq!(time::parse(&format_exactly(ms)), Ok(ms));
    }
}

#[test]
fn an_etcd_snapshot_is_verified_and_needs_a_choice_about_authentication() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, etcd_3_6()).unwrap();
    let contents = verify(file.path(), None).unwrap().contents;
    assert!(contents.authentication(None).unwrap_err().to_string().contains("--auth required"));
    std::fs::write(&file, &etcd_3_6()[..5_000]).unwrap();
    assert!(verify(file.path(), None).unwrap_err().to_string().contains("cut off at byte 5000"));
}

#[test]
fn rejects_invalid_backup_files() {
    let directory = tempfile::tempdir().unwrap();
    let error = |path: &Path| verify(path, None).unwrap_err().to_string();
    let file = directory.path().join("backup");
    assert!(error(&file).contains("backup: "));
    assert!(error(directory.path()).contains("holds no backups"));
    std::fs::write(&file, "no backup at all").unwrap();
    assert!(verify(&file, None).is_err());
    std::fs::write(&file, "age-encryption.org/v1\n").unwrap();
    assert!(error(&file).contains("--backup-key"));
    for pipe in ["-", "/dev/null"] {
        assert!(error(Path::new(pipe)).contains("must be a file"), "{pipe}");
    }
}
