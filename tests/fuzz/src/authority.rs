//! The fuzz target for the filter that removes an invalid `:authority` from HTTP/2 requests.

use crate::mutate;
use crate::random::Random;
use balsa_etcd::AuthorityFilter;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use tokio::io::AsyncReadExt;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Checks that the output does not depend on how the input is split, and that filtering twice changes nothing
/// more.
pub(crate) fn feed() -> Box<dyn FnMut(&mut Random)> {
    Box::new(|random| {
        let input = connection(random);
        let output = filtered(&input, 0);
        assert_eq!(filtered(&input, random.below(input.len() as u64 + 1) as usize), output);
        if let Some(output) = output {
            assert_eq!(filtered(&output, 0), Some(output));
        }
    })
}

/// Returns two requests, with mutations in the payloads or in the framing.
fn connection(random: &mut Random) -> Vec<u8> {
    let authority = random.pick(&["etcd:2379", "a:1,b:2", "#initially=[a:1]"]).as_bytes();
    // HPACK for `POST`, `http`, `/` and an authority, which the second request takes from the dynamic table.
    let block = [&[0x83, 0x86, 0x84, 0x41, authority.len() as u8], authority].concat();
    // The type, flags, stream and payload of SETTINGS, HEADERS, CONTINUATION, DATA, and padded HEADERS.
    let frames: [(u8, u8, u8, &[u8]); 5] = [
        (4, 0, 0, &[]),
        (1, 0, 1, &block[..7]),
        (9, 4, 1, &block[7..]),
        (0, 1, 1, b"body"),
        (1, 13, 3, &[1, 0x83, 0x86, 0x84, 0xbe, 0]),
    ];
    let mut bytes = PREFACE.to_vec();
    for (kind, flags, stream, payload) in frames {
        let payload =
            if random.chance(200) { mutate::bytes(random, &[payload.to_vec()]) } else { payload.to_vec() };
        bytes.extend(
            [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], &payload].concat(),
        );
    }
    if random.chance(400) { mutate::bytes(random, &[bytes]) } else { bytes }
}

fn filtered(input: &[u8], split: usize) -> Option<Vec<u8>> {
    let (mut filter, mut output) = (AuthorityFilter::new(input[..split].chain(&input[split..])), Vec::new());
    let read = pin!(filter.read_to_end(&mut output)).poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(read) = read else { panic!("the filter hangs on {input:?}") };
    read.ok().map(|_| output)
}
