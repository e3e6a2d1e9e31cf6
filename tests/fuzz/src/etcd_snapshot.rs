//! The fuzz target for etcd snapshots: bbolt's pages and etcd's records.

use super::mutate;
use crate::random::Random;
use balsa_etcd_snapshot::testing::{Builder, PAGE_BYTES, encode_revision, etcd_3_6, seal};
use balsa_etcd_snapshot::{Change, Error, Snapshot};

/// Feeds the reader snapshots in which a few pages are mutated. The other pages stay in place, because
/// shifting them would make nearly every case fail at the first page number.
pub(crate) fn files() -> Box<dyn FnMut(&mut Random)> {
    let mut builder = Builder::default();
    for revision in 2..24 {
        builder.put(
            revision,
            format!("key/{}", revision % 7).as_bytes(),
            &vec![7; 20 * revision as usize],
            5,
        );
    }
    builder.delete(24, b"key/1").lease(5, 60).record("meta", b"finishedCompactRev", &encode_revision(2, 0));
    let seeds = [builder.build(), etcd_3_6()];
    Box::new(move |random| {
        let mut file = random.pick(&seeds).clone();
        for _ in 0..=random.below(3) {
            let start = random.below((file.len() / PAGE_BYTES) as u64) as usize * PAGE_BYTES;
            // Headers and elements are at the start of a page, so short spans hit them more often.
            let length = *random.pick(&[32, 80, PAGE_BYTES]);
            let span = &mut file[start..start + length];
            let mutated = mutate::bytes(random, &[span.to_vec()]);
            span.iter_mut().zip(mutated).for_each(|(byte, mutated)| *byte = mutated);
        }
        seal(&mut file);
        let Ok(snapshot) = Snapshot::open(file) else { return };
        let Ok(summary) = snapshot.summary() else { return };
        let read_again = |change| {
            if let Change::Put { item, location } = change {
                assert!(item.mod_revision <= summary.revision && !item.key.is_empty());
                assert_eq!(snapshot.key_value(location)?, item);
            }
            Ok::<_, Error>(())
        };
        snapshot.changes(read_again).expect("the summary has checked all changes");
    })
}
