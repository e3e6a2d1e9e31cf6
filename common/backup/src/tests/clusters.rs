//! Tests of retention after deletions, and of destinations with several clusters.

use super::*;

const WEEK_MS: u64 = 7 * 24 * 3_600_000;

fn write_of(
    destination: &Destination,
    cluster: u64,
    time_ms: u64,
    keys: u64,
    ancestry: &Ancestry,
) -> BackupName {
    destination
        .write(
            &new_backup(cluster, time_ms),
            [Ok(contents_of(time_ms, keys, ancestry, VALUE.into()))].into_iter(),
            verify,
        )
        .unwrap()
}

#[test]
fn the_backups_around_a_deletion_of_most_keys_are_kept_for_a_week() {
    let cases: [(&[u64], &[u64]); 4] = [
        (&[90, 100, 100, 0, 0, 0, 100], &[4, 3]),
        (&[100, 100, 90, 80, 70, 60, 50, 49, 100], &[7, 2]),
        (&[100, 0, 10, 0, 100], &[4, 3, 2, 1]),
        (&[100, 50, 100], &[]),
    ];
    for (counts, held) in cases {
        let home = tempfile::tempdir().unwrap();
        let back_up = |time_ms, keys| {
            let mut restarted = open(home.path());
            let taken = write_of(&restarted, OWN, time_ms, keys, &Ancestry::default());
            restarted.prune(taken, "last=1,hourly=0,daily=0,weekly=0".parse().unwrap(), None, drop).unwrap();
            restarted.catalog().unwrap()
        };
        (1..).zip(counts).for_each(|(time_ms, keys)| drop(back_up(time_ms, *keys)));
        let catalog = back_up(WEEK_MS, 100);
        assert_eq!(
            catalog.backups[1..].iter().map(|backup| backup.name.time_ms).collect::<Vec<_>>(),
            held,
            "{counts:?}"
        );
        assert_eq!(notes(&catalog, OWN, &Ancestry::default(), WEEK_MS).len(), held.len() / 2);
        (100..103).for_each(|later_ms| drop(back_up(WEEK_MS + later_ms, 100)));
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    }
}

#[test]
fn a_restore_follows_a_chain_and_needs_a_current_choice_at_a_fork() {
    let home = tempfile::tempdir().unwrap();
    let destination = open(home.path());
    let chosen = |cluster| {
        restore(home.path(), ReadOptions { cluster, is_unattended: true, ..ReadOptions::default() })
            .map(|(revision, _)| revision)
            .map_err(|error| error.kind())
    };
    // Version 0.2 recorded only the ancestors.
    let second = Ancestry { ancestors: vec![1], origins: Vec::new() };
    write_of(&destination, 1, 10, 1, &Ancestry::default());
    write_of(&destination, 2, 20, 1, &second);
    write_of(&destination, 3, 30, 1, &second.clone().child(origin("0000000000000002", 20, 20)));
    assert_eq!(
        [None, Some(2), Some(9)].map(chosen),
        [Ok(30), Err(ErrorKind::Conflict), Err(ErrorKind::NotFound)]
    );
    write_of(&destination, 2, 21, 1, &second);

    assert_eq!([None, Some(2), Some(3)].map(chosen), [Err(ErrorKind::Conflict), Ok(21), Ok(30)]);
    destination.delete_cluster(3).unwrap();
    assert_eq!((chosen(None), destination.catalog().unwrap().backups.len()), (Ok(21), 3));
}

#[test]
fn a_time_does_not_hide_a_fork() {
    let home = tempfile::tempdir().unwrap();
    let destination = open(home.path());
    write(&destination, 1, 10, None);
    write_of(&destination, 2, 20, 1, &Ancestry::default().child(origin("0000000000000001", 10, 10)));
    destination
        .write(&NewBackup { revision: 10, ..new_backup(1, 30) }, [Ok(contents(10))].into_iter(), verify)
        .unwrap();
    let at = |ms| {
        restore(home.path(), ReadOptions { at_ms: Some(ms), ..ReadOptions::default() })
            .map_err(|error| error.kind())
    };
    assert_eq!([at(15), at(25)], [Ok((10, 0)), Err(ErrorKind::Conflict)]);
}

#[test]
fn the_number_of_held_backups_is_bounded() {
    let mut backups =
        catalog(&(1..=150).map(|time_ms| backup(OWN, time_ms)).collect::<Vec<_>>(), &[]).backups;
    backups.iter_mut().for_each(|backup| backup.held_until_ms = Some(WEEK_MS));
    let expired =
        Retention::default().plan(&backups, backups[0].name, |name| Some(1_000 - name.time_ms)).expired;
    assert!(expired.iter().map(|name| name.time_ms).eq((26..=126).rev()), "{expired:?}");
}
