//! The rewriting of ZooKeeper multi requests.

#[path = "../../../../recovery/src/zk/client/relay/rewrite.rs"]
mod rewrite;

/// Rewriting changes only opcode 15 to 1, and is idempotent.
pub fn multis(input: &[u8]) -> bool {
    let mut once = input.to_vec();
    let result = rewrite::use_plain_create(&mut once);
    assert!(input.iter().zip(&once).all(|(before, after)| before == after || (*before, *after) == (15, 1)));
    let mut twice = once.clone();
    assert_eq!(rewrite::use_plain_create(&mut twice), result);
    assert_eq!(once, twice);
    result.is_ok()
}

/// A multi with one create, whole and truncated.
pub fn multi_seeds() -> Vec<Vec<u8>> {
    let ints = |values: &[i32]| values.iter().flat_map(|value| value.to_be_bytes()).collect::<Vec<_>>();
    let create = [ints(&[15]), vec![0], ints(&[-1, 2]), b"/a".to_vec(), ints(&[0, 1, 31, 0, 0, 0])].concat();
    let whole = [ints(&[1, 14]), create, ints(&[-1]), vec![1], ints(&[-1])].concat();
    vec![whole[..30].to_vec(), whole]
}
